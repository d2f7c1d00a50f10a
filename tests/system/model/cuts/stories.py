"""Draws and plays the model's scenarios, changed so that operators have more to decide and use every command."""

import asyncio
import itertools
import random
from collections import Counter
from contextlib import suppress
from typing import Any, get_args

from temporalio.client import (
    Client,
    WorkflowFailureError,
    WorkflowUpdateFailedError,
    WorkflowUpdateRPCTimeoutOrCancelledError,
)
from temporalio.service import RPCError

from rescind import RecordState, SagaState
from rescind._core.ledger._views import EffectView, SagaView
from rescind.reconciliation import ensure_reconciliation, reconciliation_id
from rescind.recovery import UndoSagaInput, start_undo
from tests.rescind.sagas import until
from tests.system.model.driver import Driver, Servers
from tests.system.model.generator import draw_run
from tests.system.model.pivots.driver import PivotDriver
from tests.system.model.pivots.generator import draw_pivot_scenario, draw_series
from tests.system.model.pivots.series_driver import SeriesDriver
from tests.system.model.pivots.simulated_operator import PivotOperator
from tests.system.model.scenarios import Group, Scenario, SpecialKind, Step, find_step_names

_MAX_STEPS, _MAX_MOVES = 5, 5
_MOVE_SECONDS = 45
_NOT_ACCEPTED = (
    RPCError,
    WorkflowFailureError,
    WorkflowUpdateFailedError,
    WorkflowUpdateRPCTimeoutOrCancelledError,
)
_HOLD_SECONDS = 6 * 24 * 3600
"""A saved recording can be compared again until its holds expire."""

_TROUBLES: list[dict[str, Any]] = [
    {"kind": "residue", "undo_faults": ["error"]},
    {"kind": "no_lookup", "faults": ["lost response"], "undo_faults": ["rejected"]},
    {"kind": "undoable", "provider": "keyless undo", "undo_faults": ["lost response"]},
    {"kind": "no_lookup", "faults": ["lost request"]},
    {"kind": "undoable", "provider": "keyless undo, no lookup", "undo_faults": ["down until alert"]},
]
_MOVES = {
    RecordState.STUCK: ("retry", "hold", "end hold", "resolve", "resolve falsely", "waive"),
    RecordState.IN_DOUBT: ("confirm or absent", "resolve", "waive", "hold"),
    RecordState.RESOLVED: ("reopen", "retry", "undo"),
}


def draw_stories(seed: int, count: int) -> list[Scenario]:
    """Return short scenarios without outages. Each takes the next source and the next change in turn."""
    first = 10_000 * seed
    drawn = [each for each in draw_run(first, 60 * count) if _is_short(each) and not each.sagas[0].pivot]
    alone = (each for each in drawn if not (each.neighbour or each.first.shape == "plan"))
    shared = (each for each in drawn if each.neighbour in ("concurrent saga", "interleaved saga", "restart"))
    pivots = filter(_is_short, map(draw_pivot_scenario, itertools.count(first)))
    series = (each for each in draw_series(first, 20 * count) if len(each.steps) <= _MAX_STEPS + 2)
    troubled = map(_add_trouble, alone, itertools.cycle(_TROUBLES))
    committed = map(_let_commit, alone, itertools.count())
    stopped = map(_stop_after_pivot, pivots, itertools.count())
    sources = [troubled, stopped, shared, troubled, committed, troubled, stopped, shared, troubled, series]
    stories = [next(source) for source in itertools.islice(itertools.cycle(sources), count)]
    for story in stories:
        story.outage = None
    return stories


def _is_short(scenario: Scenario) -> bool:
    return len(scenario.steps) <= _MAX_STEPS and scenario.interruption != "timeout"


def _add_step(scenario: Scenario, position: int, **fields: Any) -> Group:
    saga = scenario.sagas[0]
    step = Step(name=f"{saga.name}-{len(saga.steps)}", **fields)
    saga.groups.insert(position, group := Group(kind="sequence", members=[step]))
    return group


def _add_trouble(scenario: Scenario, trouble: dict[str, Any]) -> Scenario:
    """The model's operator stays away, so that the step is still unresolved when the scenario has settled."""
    _add_step(scenario, 0, **trouble)
    scenario.sagas[0].ending, scenario.decisions = "failure", []
    return scenario


def _let_commit(scenario: Scenario, number: int) -> Scenario:
    """The workflow undoes one step itself, and leaves the others for `rescind undo`."""
    saga = scenario.sagas[0]
    for step in saga.steps:
        step.faults, step.existing = [], None
    scenario.interruption, scenario.has_operator_undo, scenario.decisions = None, False, []
    saga.ending, saga.after_commit, saga.after_block = "commit", [], []
    _add_step(scenario, 0, kind="undoable", provider="keyless undo")
    group = _add_step(scenario, len(saga.groups), kind="undoable", provider="keyless undo, no lookup")
    if number % 2:
        group.kind, group.own_undo = "savepoint", "plain call" if number % 4 == 1 else "by name"
    else:
        saga.undoes_last_step = saga.is_final = True
    return scenario


def _stop_after_pivot(scenario: Scenario, number: int) -> Scenario:
    """Of three sagas, one is terminated and then kept or undone, one has a step that fails, and one stays as drawn."""
    saga = scenario.sagas[0]
    assert saga.pivot
    if number % 3 < 2:
        for step in saga.steps:
            step.faults, step.pending_reads = [], 0
        last = _add_step(scenario, len(saga.groups), kind="residue", faults=["error"]).steps[0]
        scenario.interruption = None
        if number % 3 == 0:
            last.faults, scenario.interruption, scenario.timing = [], "terminate", "after effect"
            scenario.at_call, scenario.decisions = saga.steps.index(saga.pivot) + 2, [number // 3 % 2]
    return scenario


class _HoldingOperator(PivotOperator):
    """Holds a failed step before deciding about it."""

    async def _decide_failed_step(self, saga: str, step_id: str, row: EffectView) -> None:
        step, reconciliation = self._get_step(row), reconciliation_id(saga)
        if step and await self._submit(reconciliation, "hold", step_id, seconds=_HOLD_SECONDS):
            if self._can_do_manually(step) and self._choose_from("confirm", "release") == "confirm":
                await self._confirm(saga, step_id, step, self._provider.get_live_effect(step.name))
                return
            await self._submit(reconciliation, "hold", step_id, seconds=0)
        await super()._decide_failed_step(saga, step_id, row)


class _Story(Driver):
    """Ends with further commands, which need not be true or wise. So the model's checks do not apply."""

    tried: Counter[str]
    """Shared by all stories, which prefer the moves that were tried least."""

    async def run(self) -> None:
        await super().run()
        numbers = random.Random(f"{self.scenario.name}/moves")
        for saga in sorted({*self._saga_ids.values()}):
            for _ in range(_MAX_MOVES):
                # `asyncio.timeout` would not do, because the SDK replaces an Update's cancellation with its own error.
                move = asyncio.create_task(self._make_move(saga, numbers))
                await asyncio.wait([move], timeout=_MOVE_SECONDS)
                move.cancel()
                with suppress(asyncio.CancelledError, *_NOT_ACCEPTED):
                    await move

    async def wait_for_alerts(self) -> None:
        """Return at once."""

    async def audit_ledger(self) -> None:
        """Check nothing."""

    async def _make_move(self, saga: str, numbers: random.Random) -> None:
        async def is_idle() -> bool:
            return not await self.has_running_undo()

        await until(is_idle)
        view = await self._servers.fetch_saga(saga)
        moves = [(move, row) for row in view.effects for move in _list_moves(view, row)] if view else []
        if not moves:
            return
        move, row = min(
            moves, key=lambda each: self.tried[f"{each[0]} {each[1].state}"] + 3 * numbers.random()
        )
        self.tried[f"{move} {row.state}"] += 1
        step = row.key.removeprefix(f"{saga}/")
        if move in ("undo", "undo partly"):
            undo = UndoSagaInput(
                saga=saga,
                who="anna",
                why="returned",
                committed=True,
                steps=(step,) if move == "undo partly" else None,
                task_queue=self.scenario.first.layout,
            )
            await (await start_undo(self._client, undo, join=True)).result()
        else:
            action, fields = self._prepare_decision(move, row, numbers)
            reconciliation = await ensure_reconciliation(self._client, saga)
            await reconciliation.execute_update(action, {"step": step, "who": "anna", "note": "why"} | fields)

    def _prepare_decision(
        self, move: str, row: EffectView, numbers: random.Random
    ) -> tuple[str, dict[str, Any]]:
        """Do the operator's part at the provider, and return the Update's name and further fields."""
        name = next(iter(find_step_names(row.request)), "")
        effect = self.provider.get_live_effect(name)
        if numbers.random() < 0.4:
            self.provider.repaired.add(name)
        match move:
            case "hold" | "end hold":
                return "hold", {"seconds": _HOLD_SECONDS if move == "hold" else 0}
            case "retry":
                return move, {"repeat": True}
            case "confirm or absent" if effect:
                is_tool = self.scenario.steps[name].kind in get_args(SpecialKind)
                return "confirm", {
                    "result": {"address": f"1:{effect.call.key}"} if is_tool else effect.call.key
                }
            case "confirm or absent":
                return "absent", {}
            case "resolve" if effect:
                effect.removed_at = self.provider.append_log(f"the operator removes {name}")
                return move, {}
            case _:
                return move.removesuffix(" falsely"), {}


def _list_moves(view: SagaView, row: EffectView) -> tuple[str, ...]:
    if row.is_unrepeated:
        return ("retry", "resolve", "waive")
    if row.state is RecordState.APPLIED and view.state is SagaState.COMMITTED:
        return ("undo partly", "undo")
    if row.state is RecordState.ABSENT and any(
        "'absent'" in str(line.body) for line in view.journal if line.event == "resolve"
    ):
        return ("reopen",)
    return _MOVES.get(row.state, ())


class _PlainStory(_Story):
    async def wait_for_recovery(self) -> None:
        """Wait until each saga has ended, or has an unresolved step that the model's operator does not decide."""

        async def has_settled() -> bool:
            await self._attend_to_sagas()
            return not self._unfinished

        self.is_awaiting_recovery = True
        with suppress(TimeoutError):  # the cuts need no particular end
            await until(has_settled)


class _PivotStory(_Story, PivotDriver):
    def __init__(self, client: Client, scenario: Scenario, servers: Servers) -> None:
        super().__init__(client, scenario, servers)
        self.operator = _HoldingOperator(client, self.provider, scenario.sagas[0])


class _SeriesStory(_Story, SeriesDriver):
    pass


def build_story(tried: Counter[str], client: Client, scenario: Scenario, servers: Servers) -> Driver:
    """Return the driver for a scenario."""
    with_pivot = _PivotStory if scenario.first.shape == "one saga" else _SeriesStory
    story = (with_pivot if scenario.sagas[0].pivot else _PlainStory)(client, scenario, servers)
    story.tried = tried
    return story
