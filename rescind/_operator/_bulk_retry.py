"""Retries all unresolved steps of a tool, for `retry --tool` and the console. Each is an ordinary `retry` decision.

Nobody has looked at each of these steps, so no such retry vouches that an unanswered compensation did nothing.
"""

import asyncio
import re
from collections.abc import Sequence
from dataclasses import dataclass, replace

from pydantic import JsonValue

from rescind._core.contract._stored_texts import read_error_type
from rescind._core.contract._tool_names import format_tool_name
from rescind._core.ledger._operator_calls import OpenEffect
from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._search import SagaSearch
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._cases import Case, classify_step, may_be_undone_already
from rescind._core.protocol._payloads import has_lookup
from rescind._core.protocol._remains import get_compensation_name
from rescind._core.protocol._states import OUTSTANDING_STATES, RecordState
from rescind._core.protocol._step_facts import parse_origin
from rescind._operator._bulk_run import BulkResult, BulkRun, BulkTarget
from rescind._operator._cases import format_count
from rescind._operator._connection import Server
from rescind._operator._errors import ExitCode, Stopped
from rescind._operator._mcp_changes import run_upstream_worker
from rescind._operator._submit import send_resolution
from rescind.ledger import Ledger
from rescind.reconciliation import Action

_MAX_STEPS_PER_SAGA = 10_000


@dataclass(frozen=True, slots=True)
class RetryTarget:
    """An unresolved step, with the ledger ID and the reference of its saga."""

    saga: str
    reference: str | None
    effect: OpenEffect
    includes_refused: bool = False

    @property
    def skipped_for(self) -> str | None:
        """Why the step is left alone, or None. The preview asks this, and the run asks again at the step's turn."""
        return "its undo was refused" if self.is_refused and not self.includes_refused else self._obstacle

    @property
    def is_refused(self) -> bool:
        """Whether its undo was refused, and `includes_refused` therefore decides whether it is retried."""
        return classify_step(self.effect) is Case.REFUSED and not self._obstacle

    @property
    def _obstacle(self) -> str | None:
        effect = self.effect
        if effect.is_being_retried:
            return "another retry is in progress"
        if effect.hold:
            return f"it is {effect.hold.text}"
        doubts = {
            "its undo was not repeated": effect.is_unrepeated,
            "it was resolved although the lookup still found its effect": effect.is_disputed,
            "it was reopened": effect.is_reopened,  # for example, to check a manual refund again
            "its compensation got no answer and may have worked": may_be_undone_already(effect),
        }
        doubt = next((text for text, applies in doubts.items() if applies), None)
        return doubt and f"{doubt}, so it needs a decision of its own"

    @property
    def step(self) -> str:
        """The step ID."""
        return self.effect.key.removeprefix(f"{strip_namespace(self.saga)}/")

    @property
    def error(self) -> str | None:
        """The last error."""
        return self.effect.error


async def list_retry_targets(
    ledger: Ledger, namespace_id: str, tool: str, *, includes_refused: bool = False
) -> list[RetryTarget]:
    """Return a tool's unresolved steps in a namespace in the order of undo: the newest saga and step first."""
    search = SagaSearch(ledger)
    targets = list[RetryTarget]()
    for saga in await search.describe(await search.list_unresolved_ids(f"{namespace_id}/", tool)):
        targets += [
            RetryTarget(saga.id, saga.reference, effect, includes_refused)
            for effect in await _read_open_effects(ledger, saga.id)
            if effect.tool == tool
        ]
    return targets


async def _read_open_effects(ledger: Ledger, saga: str) -> list[OpenEffect]:
    """Return the steps that need an operator. One that has failed past the pivot has no undo or lookup to repeat."""
    found = await ledger.open_effects(saga, _MAX_STEPS_PER_SAGA, with_disputed=True, with_retried=True)
    return [effect for effect in found.effects if not effect.has_failed] if found else []


def format_retry_title(tool: str, targets: Sequence[RetryTarget]) -> str:
    """Name what is repeated, because "Retry charge" would hide that it is a refund."""
    if _are_in_doubt_without_lookup(targets):
        return f"{format_tool_name(tool)} ran without a lookup"
    if targets and all(target.effect.state is RecordState.IN_DOUBT for target in targets):
        return f"Retry the lookup of {format_tool_name(tool)}"
    names = _format_compensations(targets)
    return f"Retry {f'{names}, ' if names else ''}the undo of {format_tool_name(tool)}"


def describe_retry(targets: Sequence[RetryTarget]) -> str:
    """Say which calls a retry of these steps makes."""
    if _are_in_doubt_without_lookup(targets):
        return (
            "Check each step with the provider, and then decide it with confirm or absent. A retry can help only if "
            "you have since declared a lookup or undo_if_unsure. In a rollback, it can then call the compensation."
        )
    in_doubt = [target for target in targets if target.effect.state is RecordState.IN_DOUBT]
    stuck = [target for target in targets if target.effect.state is not RecordState.IN_DOUBT]
    sentences: list[str] = []
    if stuck:
        undo = _format_compensations(stuck) or "the undo"
        sentences.append(f"This calls {undo} again for {format_count(len(stuck), 'step')}.")
    if in_doubt:
        sentences.append(f"This repeats any lookup of {format_count(len(in_doubt), 'step')} in doubt.")
    if undone := [target for target in in_doubt if not target.effect.goes_forward]:
        undo = _format_compensations(undone) or "the undo"
        sentences.append(f"In a rollback, {undo} is then called for each effect that is found.")
    return " ".join(sentences)


def _are_in_doubt_without_lookup(targets: Sequence[RetryTarget]) -> bool:
    return bool(targets) and all(
        target.effect.state is RecordState.IN_DOUBT
        and (origin := parse_origin(target.effect.origin))
        and not has_lookup(origin.undo)
        for target in targets
    )


def _format_compensations(targets: Sequence[RetryTarget]) -> str:
    names = {get_compensation_name(target.effect.origin) for target in targets}
    return " or ".join(sorted(filter(None, names)))


def count_errors(targets: Sequence[BulkTarget]) -> list[tuple[str, int]]:
    """Return an example of each type of last error with its number of steps, the most frequent first."""
    groups: dict[str, list[str]] = {}
    for target in targets:
        error = str(target.effect.remains.error if isinstance(target, RetryTarget) else target.error)
        groups.setdefault(_get_error_group(error), []).append(error)
    return [
        (errors[0] if len(set(errors)) == 1 else f"such as: {errors[0]}", len(errors))
        for errors in sorted(groups.values(), key=len, reverse=True)
    ]


def _get_error_group(error: str) -> str:
    """Return an error's recorded type, or else its first clause without IDs.

    A conflict has no type, for example, and neither has the doubt about a step without a lookup.
    """
    return read_error_type(error) or re.sub(r"[\w-]+", _mask_id, error.partition(";")[0])


def _mask_id(word: re.Match[str]) -> str:
    return "#" if any(map(str.isdigit, word[0])) else word[0]


class BulkRetry(BulkRun[RetryTarget]):
    """Sends retries for several sagas at a time. The steps of one saga are retried in order."""

    def __init__(self, server: Server, ledger: Ledger, *, who: str, note: str | None) -> None:
        super().__init__()
        self._server = server
        self._ledger = ledger
        self._author: dict[str, JsonValue] = {"who": who, "note": note}
        self._views: dict[object, SagaView] = {}  # the saga at which each of the run's tasks is

    async def _send(self, target: RetryTarget) -> BulkResult[RetryTarget]:
        """Send a retry. The ledger says whether the step is cleared, because an automatic retry may come first."""
        current = await self._read_again(target)
        if current is None:
            return await self._report(target, None)
        if current.skipped_for:
            return BulkResult(target, "unresolved", f"Skipped, because {current.skipped_for}.")
        known = self._views.get(asyncio.current_task())
        view = known if known and known.id == target.saga else await self._ledger.show(target.saga)
        if view is None:
            return await self._report(target, None)
        self._views[asyncio.current_task()] = view
        decision = {"step": target.step, "is_bulk": True, **self._author}
        try:
            async with run_upstream_worker(view.id, lock=True):
                message = (await send_resolution(self._server, view, Action.RETRY, decision)).words
        except Stopped as stopped:
            if stopped.code is ExitCode.UNREACHABLE:
                raise
            message = str(stopped)
        return await self._report(target, message)

    async def _report(self, target: RetryTarget, reply: str | None) -> BulkResult[RetryTarget]:
        """Return the step's outcome. `reply` is the worker's, or None if the step no longer needed a retry."""
        state = (await self._ledger.effect_states([target.effect.key])).get(target.effect.key)
        if state is None:
            return BulkResult(target, "unresolved", "The ledger no longer has this saga.")
        if state in OUTSTANDING_STATES or await self._read_again(target):
            return BulkResult(target, "unresolved", reply or f"Not sent, because it is now {state.value}.")
        return BulkResult(target, "cleared", reply or f"already {state.value}")

    async def _read_again(self, target: RetryTarget) -> RetryTarget | None:
        """Return the step as it is now, or None if it needs no operator. It may have changed since the preview."""
        effects = await _read_open_effects(self._ledger, target.saga)
        return next((replace(target, effect=each) for each in effects if each.key == target.effect.key), None)
