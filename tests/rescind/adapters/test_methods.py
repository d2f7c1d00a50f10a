"""Every function of a declaration can be a plain method of the class whose activities a worker registers."""

from typing import Any

import pytest
from temporalio import activity
from temporalio.testing import ActivityEnvironment

from rescind import Call, Receipt, ToolRefused, undoable, undoable_remote
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES, build_undoable_tools
from rescind._core.own_undo._matching import CompensationCall, StepUndo
from rescind.evidence import REFUSED, Evidence
from tests.rescind.adapters.steps.conftest import isolated_declarations  # noqa: F401  (an autouse fixture)


class Payments:
    """Records which of its methods were called."""

    def __init__(self) -> None:
        self.called: set[str] = set()

    def note(self, option: str, value: Any = None) -> Any:
        self.called.add(option)
        return value

    @activity.defn
    async def charge(self, order: str) -> str:
        return order

    async def undo(self, _payment: str) -> None:
        self.note("undo")

    def lookup(self) -> None:
        self.note("lookup")

    async def state(self, order: str) -> str:
        return self.note("state", order)

    def undo_args(self, _args: Any, result: str) -> list[str]:
        return self.note("undo_args", [result])

    def failed_if(self, _result: str) -> None:
        self.note("failed_if")

    def undo_failed_if(self, _result: None) -> None:
        self.note("undo_failed_if")

    def classify_error(self, _error: BaseException) -> Evidence:
        return self.note("classify_error", REFUSED)

    def effect_id(self, _args: Any, result: str) -> str:
        return self.note("effect_id", result)

    async def system(self, _args: Any) -> str:
        return self.note("system", "live")

    def resolve_resources(self, _before: Any) -> list[list[str]]:
        return self.note("resolve_resources", [])

    def upgrade(self, _version: int, stored: Any) -> Any:
        return self.note("upgrade", stored)


class OtherPayments(Payments):
    """Registers another function as the activity."""

    @activity.defn
    async def charge(self, order: str) -> str:
        return order


METHODS = {name: method for name, method in vars(Payments).items() if name[0] != "_"}
del METHODS["note"], METHODS["charge"], METHODS["state"]
STATED = {"idempotent": True, "undo_idempotent": True, "creates": True}


@pytest.mark.parametrize("kind", [Payments, OtherPayments])
async def test_every_function_runs_on_the_registered_instance(kind: type[Payments]) -> None:
    undoable(
        Payments.charge,
        idempotent=True,
        lookup_by_key=False,
        creates=True,
        version=2,
        rejected=[KeyError],
        **METHODS,
    )
    payments, run = kind(), ActivityEnvironment().run
    tool, _ = (build_undoable_tools([instance.charge])[0] for instance in (payments, kind()))
    call = Call[tool.request_type](request={"order": "o-1"}, key="key", undo_key="undo-key")
    result = await run(tool.forward, call)
    await run(tool.compensate, Receipt[tool.request_type, tool.result_type](call=call, result=result))
    run(tool.lookup, call)
    await tool.system(call.request)
    tool.effect_id(call.request, result)
    tool.proves(ValueError())
    tool.resolve_resources(None)
    tool.upgrade(1, {})
    assert payments.called == METHODS.keys()


async def test_state_runs_on_the_instance_of_a_declared_bound_activity() -> None:
    payments = Payments()
    tool = undoable(
        payments.charge,
        undo=Payments.undo,
        state=Payments.state,
        acts_on=["payments/{order}"],
        idempotent=True,
    )
    call = Call[tool.request_type](request={"order": "o-1"}, key="key", undo_key="undo-key")
    await ActivityEnvironment().run(tool.lookup, call.model_copy(update={"before": None}))
    await ActivityEnvironment().run(tool.forward, call)
    assert "state" in payments.called


@activity.defn
async def reserve(order: str) -> str:
    return order


@pytest.mark.parametrize("option", METHODS)
def test_method_needs_an_instance_among_the_workers_activities(option: str) -> None:
    undoable(
        reserve, version=2, lookup_by_key=False, **STATED, **{"undo": lambda: None, option: METHODS[option]}
    )
    assert build_undoable_tools([reserve, Payments().charge])
    with pytest.raises(ToolRefused, match=f"Payments.{option}"):
        build_undoable_tools([reserve])


def test_remote_declaration_rejects_a_method_without_an_instance() -> None:
    with pytest.raises(ToolRefused, match="instance"):
        undoable_remote("Charge", undo="Refund", undo_args=Payments.undo_args, **STATED)


def test_only_a_worker_matches_an_own_call_if_undo_args_uses_its_instance() -> None:
    undoable(Payments.charge, undo=Payments.undo, undo_args=Payments.undo_args, **STATED)
    step = UNDOABLE_ACTIVITIES["charge"], {"order": "o-1"}, {"value": "pay-1"}
    call = CompensationCall(name="undo", service=None, target="queue", arguments=["pay-1"])
    assert StepUndo(*step, *build_undoable_tools([Payments().charge])).matches(call, "queue")
    assert StepUndo(*step).needs_worker
