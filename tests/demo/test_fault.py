"""`demo fault` lists its names, confirms what it did, and takes a number of calls."""

import re

import httpx
import pytest

from demo.commands import app
from embedded import Description
from embedded.sandbox.faults import Fault
from embedded.sandbox.operations import OPERATIONS, OTHERS
from tests.support.commands import invoke


@pytest.mark.parametrize(("words", "code"), [("--help", 0), ("ecs.deploy refuse", 4), ("mail.rcpt down", 4)])
def test_help_and_wrong_name_list_operations_and_faults(words: str, code: int) -> None:
    ran = invoke(app, "fault", *words.split(), environment={})
    shown = ran.out + ran.err
    assert ran.code == code, ran
    assert {*OPERATIONS - OTHERS, *Fault} <= set(re.findall(r"\w+(?:\.\w+)?", shown))
    assert '{"' not in shown


@pytest.mark.parametrize(("options", "calls"), [((), 1), (("--calls", "3"), 3)])
def test_fault_is_confirmed_and_hits_the_given_number_of_calls(
    stack: Description, stack_environment: dict[str, str], options: tuple[str, ...], calls: int
) -> None:
    words = ("fault", "crm.list", "refuse", *options, "--directory", str(stack.directory))
    ran = invoke(app, *words, environment=stack_environment)
    orders = stack_environment["RESCIND_CRM_URL"] + "/orders"
    assert [httpx.get(orders, trust_env=False).status_code for _ in range(calls + 1)] == [403] * calls + [200]
    assert (ran.code, "crm.list" in ran.out, "refuse" in ran.out) == (0, True, True), ran
