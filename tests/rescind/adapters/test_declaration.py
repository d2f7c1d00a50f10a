"""What a declaration concludes from an activity's errors, results and state, without Temporal."""

import dataclasses
from datetime import timedelta
from typing import Any

import pytest
from temporalio import activity
from temporalio.exceptions import ApplicationError
from temporalio.testing import ActivityEnvironment

from rescind import Call, Grade, Receipt, Repeat, idempotency_key, undoable
from rescind._core.adapters._result_checks import ReturnedFailure
from rescind._core.adapters._step_kind import can_duplicate, choose_repeat
from rescind.evidence import NOTHING, REFUSED, Conflict, Refused, Unproven
from tests.rescind.adapters.steps.bank import Bank
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)

STATED = {"idempotent": True, "undo_idempotent": True, "creates": True}


async def do_and_undo(tool: Any, between: Any = lambda: None, attempt: int = 1, **request: Any) -> Any:
    """Return the grade of the undo, or the type of the error that the call or the undo raised."""
    environment = ActivityEnvironment()
    environment.info = dataclasses.replace(environment.info, attempt=attempt)
    call = Call[tool.request_type](request=tool.request_type(**request), key="rsc-1", undo_key="rsc-2")
    try:
        result = await environment.run(tool.forward, call)
        between()
        receipt = Receipt[tool.request_type, tool.result_type](call=call, result=result)
        return (await environment.run(tool.compensate, receipt)).grade
    except (Conflict, Refused, Unproven) as error:
        return type(error)


@pytest.mark.parametrize(
    ("undo_args", "expected"),
    [
        (None, ("ada", 0, 4200)),
        (lambda args, result: [args[0], result, args["cents"]], ("ada", "rsc-1", 4200)),
    ],
)
async def test_undo_receives_its_arguments_and_a_key_of_its_own(undo_args: Any, expected: Any) -> None:
    """By default arguments are matched by name, and do not shift into the undo's own optional parameter."""
    refunds = []

    @activity.defn
    async def debit(account: str, cents: int) -> str:
        return idempotency_key()

    async def refund(account: str, fee: Any = 0, cents: int = 1) -> None:
        refunds.append((account, fee, cents, idempotency_key()))

    tool = undoable(debit, undo=refund, undo_args=undo_args, idempotent=True, creates=True)
    assert (await do_and_undo(tool, account="ada", cents=4200), refunds) == (
        Grade.UNVERIFIED,
        [(*expected, "rsc-2")],
    )


@pytest.mark.parametrize(
    ("checks", "returns", "states", "attempt", "expected"),
    [
        ("failed_if", ("error", "ok"), "aaaa", 1, (ReturnedFailure, 0)),
        ("failed_if", (None, "ok"), "aaaa", 1, (Unproven, 0)),
        ("undo_failed_if", ("ok", "error"), "aaaa", 1, (Refused, 1)),
        ("state", ("ok", "ok"), "abba", 1, (Grade.UNVERIFIED, 1)),
        ("state failed_if", ("ok", "ok"), "abba", 1, (Grade.EXACT, 1)),
        ("state failed_if", ("ok", "ok"), "aaaa", 1, (Grade.UNVERIFIED, 0)),
        ("state failed_if", ("error", "ok"), "aaaa", 1, (ReturnedFailure, 0)),
        ("state failed_if", ("error", "ok"), "abbb", 1, (Unproven, 0)),
        ("state", ("ok", "ok"), "abbb", 1, (Refused, 1)),
        ("state", ("ok", "ok"), "abbc", 1, (Grade.RESIDUE, 1)),
        ("state", ("ok", "ok"), "abca", 1, (Conflict, 0)),
        ("state", ("ok", "ok"), "abaa", 1, (Conflict, 0)),
        ("state", ("ok", "ok"), "abaa", 2, (Grade.UNVERIFIED, 0)),
        ("state", ("ok", "ok"), "abca", 2, (Refused, 0)),
        ("state", ("ok", "ok"), "a!ba", 1, (Refused, 0)),
        ("state failed_if", ("ok", "ok"), "abb!", 1, (Grade.UNVERIFIED, 1)),
    ],
)
async def test_call_and_undo_are_judged_by_their_results_and_the_state(
    checks: str, returns: Any, states: str, attempt: int, expected: Any
) -> None:
    """`states` are those before the call, after it, before the undo and after it. `!` cannot be read."""
    phases = []

    @activity.defn
    async def write() -> Any:
        phases.append("call")
        return returns[0]

    async def erase() -> Any:
        phases.append("undo")
        return returns[1]

    async def read() -> str:
        if states[len(phases)] == "!":
            raise ConnectionError
        return states[len(phases)]

    options = {
        name: read if name == "state" else lambda text: text.startswith("error") for name in checks.split()
    }
    tool = undoable(write, undo=erase, acts_on=["notes"], **STATED, **options)
    assert (await do_and_undo(tool, lambda: phases.append("wait"), attempt), phases.count("undo")) == expected


def test_most_specific_listed_error_type_decides_and_other_errors_prove_nothing() -> None:
    def define(name: str, base: type = Exception, module: str = "provider") -> type:
        return type(name, (base,), {"__module__": module})

    invalid = define("Invalid")
    busy = define("Busy", invalid)
    tool = undoable(Bank.charge, undo=lambda: None, rejected=[invalid, "Declined"], refused=[busy], **STATED)
    cases = [
        (invalid(), REFUSED),
        (define("Subclass", invalid)(), REFUSED),
        (define("Invalid")(), REFUSED),  # the sandbox imports a class again
        (define("Invalid", module="another_library")(), None),
        (define("Declined")(), REFUSED),
        (ApplicationError("no", type="Invalid"), REFUSED),
        (busy(), NOTHING),
        (ApplicationError("no", type="Busy", next_retry_delay=timedelta(seconds=3)), NOTHING.after(3)),
        (ApplicationError("no", type="Busy", non_retryable=True), REFUSED),
        (ApplicationError("no", type="Other", non_retryable=True), None),
        (ConnectionError(), None),
    ]
    assert [(error, tool.proves(error)) for error, _ in cases] == cases


LOOKUP = {"lookup": lambda: None, "lookup_by_key": False, "creates": True}


@pytest.mark.parametrize(
    ("options", "repeat", "may_duplicate"),
    [
        ({"idempotent": True}, Repeat.DEDUPLICATED, False),
        ({"idempotent": False}, Repeat.NEVER, False),
        (LOOKUP | {"idempotent": False}, Repeat.LOOKED_UP, False),
        (LOOKUP | {"idempotent": True}, Repeat.DEDUPLICATED, False),
        (LOOKUP | {"idempotent": False, "retry_in_flight": True}, Repeat.DEDUPLICATED, True),
    ],
)
def test_immediate_retry_may_duplicate_unless_declared_idempotent(
    options: Any, repeat: Repeat, may_duplicate: bool
) -> None:
    tool = undoable(Bank.charge, undo=lambda: None, **STATED | options)
    chosen = choose_repeat(tool)
    assert (chosen, can_duplicate(tool, chosen)) == (repeat, may_duplicate)


def test_declared_effect_id_and_system_receive_the_arguments_and_the_result() -> None:
    options = {
        "effect_id": lambda args, payment: f"{args.customer}/{payment}",
        "system": lambda args: args[0],
    }
    tool = undoable(Bank.charge, undo=lambda: None, **STATED, **options)
    request = tool.request_type(customer="ada")
    assert (tool.effect_id(request, tool.result_type(value="pay-1")), tool.system(request)) == (
        "ada/pay-1",
        "ada",
    )
