"""`failed_if` and `undo_failed_if` mean for a remote or dynamic activity what they mean for a local one."""

from collections.abc import Sequence
from dataclasses import dataclass

import pytest
from nexusrpc.handler import StartOperationContext, service_handler, sync_operation
from temporalio import activity, workflow
from temporalio.api.operatorservice.v1 import CreateNexusEndpointRequest
from temporalio.common import RawValue

from rescind import Sensitive, ToolRefused, get_saga_report, undoable_remote
from rescind._core._timings import TIMINGS
from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.saga._saga import saga_of_this_workflow
from rescind._core.worker.remote import _remote_steps
from tests.rescind.adapters.steps.app import SECOND, RunBody, call, get_outcome, in_saga, then_pause
from tests.rescind.adapters.steps.test_pending_calls import Service
from tests.rescind.sagas import Sagas

pytestmark = pytest.mark.ci

DECLINED = {"error": "account-of-anna is closed"}


class Bank:
    """Each debit or credit takes the next behaviour from the script."""

    def __init__(self, *script):
        self.script, self.entries = list(script), []

    @activity.defn(dynamic=True)
    async def run(self, args: Sequence[RawValue]) -> dict | None:
        name = activity.info().activity_type
        if name == "find":
            return {"id": 1} if self.entries == ["debit"] else None
        behaviour = self.script.pop(0) if self.script else ""
        if behaviour == "declined":
            return DECLINED
        if behaviour != "request lost":
            self.entries.append(name)
        if behaviour:
            raise ConnectionError(behaviour)
        return {"id": 1}


def has_error(result):
    return "error" in result


def declare(**options):
    REMOTE_DECLARATIONS.clear()
    _remote_steps._build_tool.cache_clear()
    defaults = {"undo": "credit", "failed_if": has_error, "max_provider_delay": 0 * SECOND}
    undoable_remote("debit", idempotent=True, undo_idempotent=False, creates=True, **defaults | options)


def debit(name="debit", **options):
    return call(name, "account-of-anna", schedule_to_close_timeout=60 * SECOND, **options)


async def list_states(handle):
    return [step.state for step in (await get_saga_report(handle)).steps]


LOOKUP = {"lookup": "find", "lookup_by_key": True}


@pytest.mark.parametrize(
    ("script", "options", "state", "entries"),
    [
        (["declined"], {}, "absent", []),
        (["response lost", "declined"], {}, "in_doubt", ["debit"]),
        (["", "declined"], {"undo_failed_if": has_error}, "stuck", ["debit"]),
        *(
            pytest.param(*case, marks=pytest.mark.release)
            for case in [
                ([], {"undo_failed_if": has_error}, "undone", ["debit", "credit"]),
                (["response lost", "declined"], LOOKUP, "undone", ["debit", "credit"]),
                (["request lost", "declined"], LOOKUP, "absent", []),
                (["", "declined"], {"undo": "debit"}, "stuck", ["debit"]),
                ([], {"failed_if": lambda result: result["error"]}, "in_doubt", ["debit"]),
            ]
        ),
    ],
)
async def test_returned_error_decides_only_its_own_attempt(app, script, options, state, entries):
    bank = Bank(*script)
    declare(**options)
    async with app.serve(bank.run, operations=True):
        handle = await app.start(in_saga(debit, fail=True))
        assert await get_outcome(handle) == ("Later" if state in ("absent", "undone") else "UndoIncomplete")
        assert (await list_states(handle), bank.entries) == ([state], entries)


async def test_caller_gets_the_error_and_the_report_masks_it(app):
    declare(parameters={"account": Sensitive[str]})

    async def body():
        await debit(activity_id="own")  # its second attempt does not concern the next call with this ID
        return await debit(activity_id="own"), saga_of_this_workflow().report().steps[1].error

    async with app.serve(Bank("request lost", "", "declined").run):
        returned, error = await app.run(in_saga(body))
    assert returned == DECLINED
    assert ("is closed" in error, "anna" in error) == (True, False)


@pytest.mark.parametrize("before", [None, pytest.param(has_error, marks=pytest.mark.release)])
async def test_running_workflow_replays_after_failed_if_is_added_or_removed(app, before):
    bank = Bank("declined", "declined")

    async def body():
        await then_pause(debit)()
        return await debit()

    declare(failed_if=before)
    async with app.serve(bank.run):
        handle = await app.start_paused(in_saga(body))
    declare(failed_if=None if before else has_error)
    async with app.serve(bank.run):
        await handle.signal(RunBody.resume)
        assert await handle.result() == DECLINED
        assert await list_states(handle) == (["absent", "applied"] if before else ["applied", "absent"])


@dataclass
class Answer:
    """The typed result of a stub."""

    error: str = ""


@pytest.mark.release
async def test_own_undo_call_gets_its_typed_error_and_leaves_the_step_stuck(app):
    @activity.defn
    async def credit(account: str) -> Answer: ...

    bank, answers = Bank("", "declined"), []
    declare(undo=credit, undo_failed_if=lambda answer: answer.error)

    async def body():
        await debit()
        answers.append(await debit(credit))

    async with app.serve(bank.run, operations=True):
        assert await app.run(in_saga(body, fail=True)) == "UndoIncomplete"
    assert (answers[-1], bank.entries) == (Answer(**DECLINED), ["debit"])


@pytest.mark.release
async def test_cancelled_call_that_returns_an_error_is_not_undone(app):
    service = Service(app)
    undoable_remote(
        "pay", undo="refund", idempotent=True, failed_if=has_error, undo_idempotent=True, creates=True
    )
    async with (
        app.serve(operations=True, cache=10),
        service.worker.serve(service.pay, service.refund, tools=None),
    ):
        handle = await service.order()
        await service.cancel(handle)
        await service.webhook.complete(DECLINED)
        assert (await get_outcome(handle), await list_states(handle)) == ("CancelledError", ["absent"])


@pytest.mark.release
async def test_error_after_a_reset_does_not_hide_the_first_runs_debit(app, ledger, monkeypatch):
    monkeypatch.setattr(TIMINGS, "remote_scheduling_margin", 60 * SECOND)
    bank = Bank("", "declined")
    declare()
    async with app.serve(bank.run, operations=True):
        first = await app.start_paused(in_saga(then_pause(debit), fail=True))
        handle = await Sagas(app.client, ledger, "").reset(first, before_activity=2)
        await handle.signal(RunBody.resume)
        assert (await get_outcome(handle), bank.script, bank.entries) == ("Later", [], ["debit", "credit"])


@service_handler
class Accounts:
    """Declines every debit."""

    @sync_operation
    async def debit(self, context: StartOperationContext, account: str) -> dict:
        return DECLINED


@pytest.mark.release
async def test_nexus_operation_that_returns_an_error_is_absent(app):
    declare(service="Accounts")
    endpoint, target = f"bank-{app.queue}", {"worker": {"namespace": app.namespace, "task_queue": app.queue}}

    async def body():
        accounts = workflow.create_nexus_client(service="Accounts", endpoint=endpoint)
        return await accounts.execute_operation("debit", "anna", schedule_to_close_timeout=60 * SECOND)

    async with app.serve(worker_options={"nexus_service_handlers": [Accounts()]}):
        request = CreateNexusEndpointRequest(spec={"name": endpoint, "target": target})
        await app.client.operator_service.create_nexus_endpoint(request)
        handle = await app.start(in_saga(body))
        assert (await handle.result(), await list_states(handle)) == (DECLINED, ["absent"])


@pytest.mark.parametrize("option", ["failed_if", "undo_failed_if"])
@pytest.mark.parametrize("predicate", ["error", lambda: True, list_states])
def test_invalid_predicate_is_a_declaration_error(option, predicate):
    with pytest.raises(ToolRefused, match=option):
        declare(**{option: predicate})
