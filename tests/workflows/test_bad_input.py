"""Input that is none, from the Web UI or Temporal's own command line, ends a workflow before it begins."""

import asyncio
from typing import Any

import pytest

from embedded.world import difference
from rescind_dev.temporal import find_program
from tests.support.forked import run
from tests.workflows.business import Business, new_environment

pytestmark = pytest.mark.release


WORKFLOWS = ("ProvisionEnvironment", "FulfilOrder", "BookTrip")
BAD: dict[str, list[Any]] = {
    "none": [],
    "null": [None],
    "bytes": [b"{}"],
    "an empty object": [{}],
    "a string": ["nonsense"],
    "a number": [7],
    "a list": [[{}]],
    "an unknown field": [{"no_such_field": 1}],
    "extra arguments": [{}, {}],
    "an invalid name": [new_environment(bucket={"bucket": "Not A Bucket"})],
    "no deployment": [new_environment(service=None)],
    "two schema changes": [
        new_environment(add_column={"database": "app", "table": "a", "column": "b", "type": "int"})
    ],
}


@pytest.mark.parametrize("name", WORKFLOWS)
async def test_invalid_input_fails_workflow_without_effects(name: str, business: Business) -> None:
    """Each kind fails the workflow, and has no effect."""
    before = business.world()
    for given in BAD.values():
        assert (await business.failure(name, *given)).type == "ValidationError"
    assert difference(before, business.world()) == []


@pytest.mark.parametrize("name", WORKFLOWS)
async def test_argument_error_states_given_expected_and_next_action(name: str, business: Business) -> None:
    """It says what was given, what is taken, that nothing was done, and what to do."""
    said = (await business.failure(name)).message
    assert said.startswith(f"{name} was given 0 arguments, but takes 1: `")
    assert said.endswith(
        "Nothing was started and nothing has changed. Start the workflow again with valid input."
    )
    assert f"{name} was given null for `" in (await business.failure(name, None)).message


@pytest.mark.parametrize("given", [[], ["--input", "null"]], ids=["none", "null"])
async def test_invalid_input_from_temporal_cli_fails_workflow(given: list[str], business: Business) -> None:
    where = [
        "--address",
        business.sandbox.environment["TEMPORAL_ADDRESS"],
        "--task-queue",
        business.task_queue,
    ]
    command = [str(find_program({}).path), "workflow", "execute", *where, "--type", "BookTrip", *given]
    done = await asyncio.to_thread(run, command, {"PATH": "/nowhere", "HOME": "/nowhere"})
    assert (done.code != 0, "FAILED" in done.out) == (True, True), done
