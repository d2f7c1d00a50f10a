"""The call, the lookup and the compensation of a declared write."""

import asyncio
from collections.abc import Awaitable, Callable
from datetime import timedelta
from typing import Any, Protocol, TypeAlias

import mcp_types
from pydantic import JsonValue
from pydantic_core import to_json
from temporalio import activity

from rescind import Absent, Applied, Call, Receipt, Restoration, Unknown, remember, remembered
from rescind.evidence import REFUSED, Conflict, Evidence, Refused, Unproven, before_writing
from rescind.mcp.declarations import _filesystem
from rescind.mcp.declarations._actions import ActionRunner, ErrorResponse, PreparedAction, Response
from rescind.mcp.declarations._comparison import (
    RESTORED_MESSAGE,
    UNSEEN_MESSAGE,
    UNVERIFIED_MESSAGE,
    explain_conflict,
    is_unseen,
)
from rescind.mcp.declarations._expressions import EvaluationError, Scope, find_variables, is_truthy
from rescind.mcp.declarations._models import BeforeImage, DeclaredResult, Digests, describe_invalid_arguments
from rescind.mcp.declarations._undo_check import explain_unbuildable_undo

Guard: TypeAlias = Callable[[Call[Any]], Awaitable[None]]

MAX_IMAGE_BYTES = 20_000_000
MAX_RESPONSE_BYTES = 600_000
"""A result holds the reply and its value, and must stay below Temporal's payload limit."""

NO_DEADLINE = timedelta(days=7)
"""The timeout of a call that only its client limits. Temporal requires one, and heartbeats detect a killed proxy."""

_REJECTION_CODES = (mcp_types.INVALID_PARAMS, mcp_types.METHOD_NOT_FOUND)


class OutcomeUnknown(Exception):
    """The call was sent, but its effect could not be read."""


class ProxyHooks(Protocol):
    """What a proxy knows about its client and the current write."""

    async def wait_until_abandoned(self) -> None:
        """Return once no client waits for the write."""
        ...

    def note_irreversible(self, arguments: dict[str, Any]) -> None:
        """Note that the write, with these arguments, is being refused only because it could not be undone."""
        ...

    def add_roots(self, image: BeforeImage) -> BeforeImage:
        """Return the image with the client's current roots."""
        ...

    def has_roots(self, image: BeforeImage) -> bool:
        """Return whether the server reaches the data that it reached with the image's roots."""
        ...


class DeclaredWrite:
    """The activities of one write. `DeclaredTools` describes the options."""

    def __init__(
        self,
        runner: ActionRunner,
        result_type: type[DeclaredResult],
        *,
        lock: asyncio.Lock,
        guard: Guard | None,
        transparent: bool,
        proxy: ProxyHooks | None,
    ) -> None:
        self.runner = runner
        self._rule = runner.rule
        self._server = runner.declaration.file.server
        self._lock = lock
        self._guard = guard
        self._transparent = transparent
        self._proxy = proxy
        # No client waits for a write that needs an operator's approval.
        self.has_deadline = proxy is None or (self._rule.risk == "critical" and not self._rule.undo)
        later = self._rule.model_dump(
            include={"undo", "exists"},
            exclude={"undo": {"__all__": {"residue"}}, "exists": {"absent", "if_changed"}},
        )
        self._needs_value = bool({"result", "@"} & find_variables(later))
        self._result_type = result_type
        self._unanswered: dict[str, asyncio.Task[Response]] = {}

    async def forward(self, call: Call[Any]) -> DeclaredResult:
        """Store the state, call the server, and compare the state."""
        async with self._lock:
            try:
                with before_writing(_classify_read_error):
                    image, arguments = await self._limit(self._prepare(call))
            except ErrorResponse as error:
                return self._reject(error)
            if (await remember(image)).digests != image.digests:
                raise Unproven("the state has changed since an earlier attempt, whose outcome is unknown")
            if self._guard:
                await self._guard(call)
            result = await self._call(call, image, arguments)
            if self._transparent and (not result.changed or is_unseen(image, result.state)):
                # This call has nothing to restore, so it must not block the undo of an older change.
                await remember(image.model_copy(update={"resources": []}))
            return result

    async def _call(self, call: Call[Any], image: BeforeImage, arguments: dict[str, Any]) -> DeclaredResult:
        scope = self._build_scope(call, image)
        try:
            response = await self._send(call.key, arguments)
        except ErrorResponse as error:
            if await self._observe(self._is_clean_rejection(error, image, scope)):
                return self._reject(error)
            raise
        return await self._observe(self._build_result(response, image, scope))

    async def _prepare(self, call: Call[Any]) -> tuple[BeforeImage, dict[str, Any]]:
        scope = self._build_scope(call, None)
        if problem := describe_invalid_arguments(call.request.model_json_schema(), scope["request"]):
            raise Refused(f"invalid arguments: {problem}. Nothing was sent")
        if reserved := sorted(scope["request"].keys() & self._rule.added_arguments.keys()):
            raise Refused(
                f"the declaration sets {', '.join(reserved)} itself. Nothing was sent. Omit the argument"
            )
        try:
            image = await self.runner.take_image(scope)
            scope = self._build_scope(call, image)
            obstacle = self._find_obstacle(image, scope)
            arguments = scope["request"] | self.runner.fill(self._rule.added_arguments, scope)
        except EvaluationError as error:
            raise Refused(f"{error}. Nothing was sent") from None
        if self._server.name == _filesystem.SERVER_NAME:
            arguments = _filesystem.pin_paths(arguments, image.once)
        if obstacle:
            # As an irreversible call, it would need approval.
            if self._proxy and self._rule.risk != "critical":
                self._proxy.note_irreversible(arguments)
            raise Refused(f"{obstacle} Nothing was sent.")
        return self._proxy.add_roots(image) if self._proxy else image, arguments

    def _find_obstacle(self, image: BeforeImage, scope: Scope) -> str | None:
        """Return why the call could not be undone."""
        for requirement in self._rule.require:
            if not is_truthy(self.runner.fill(requirement.that, scope)):
                return requirement.otherwise
        if len(to_json(image)) > MAX_IMAGE_BYTES:
            return (
                f"The data that this call would replace exceeds {MAX_IMAGE_BYTES // 10**6} MB, so it cannot be kept "
                "for an undo. Make this change manually."
            )
        if self._is_applied(image.state, scope):
            return None  # a no-op needs no undo
        problem = explain_unbuildable_undo(self.runner, scope)
        return (
            problem
            and f"The call could not be undone: {problem}. Correct the declaration, or make this change manually."
        )

    async def _send(self, key: str, arguments: dict[str, Any]) -> Response:
        """Call the server. After a timeout keep waiting in the background, because the server is still working."""

        def forget(finished: asyncio.Task[Response]) -> None:
            self._unanswered.pop(key, None)
            if not finished.cancelled():
                finished.exception()  # retrieves it, in case the attempt has timed out

        task = self._unanswered[key] = asyncio.create_task(self.runner.call_tool(self.runner.name, arguments))
        task.add_done_callback(forget)
        if self._proxy and not self.has_deadline:
            abandoned = asyncio.create_task(self._proxy.wait_until_abandoned())
            try:
                await asyncio.wait([task, abandoned], return_when=asyncio.FIRST_COMPLETED)
            finally:
                abandoned.cancel()
        return await self._limit(asyncio.shield(task))

    async def _limit[T](self, work: Awaitable[T]) -> T:
        """Apply the rule's timeout to a part of an attempt that has no deadline as a whole."""
        try:
            return await asyncio.wait_for(work, None if self.has_deadline else self._rule.timeout)
        except TimeoutError as error:
            raise TimeoutError(str(error) or f"no response came within {self._rule.timeout:g} s") from None

    async def _observe[T](self, reading: Awaitable[T]) -> T:
        """Await reads that follow the call. A read's own error may say that nothing was sent."""
        try:
            return await self._limit(reading)
        except Exception as error:  # noqa: BLE001  (raised again with an unknown outcome)
            raise OutcomeUnknown(f"the call was sent, but reading its effect failed: {error}") from None

    async def _is_clean_rejection(self, error: ErrorResponse, image: BeforeImage, scope: Scope) -> bool:
        is_invalid_request = error.error is not None and error.error["code"] in _REJECTION_CODES
        if not (self._server.synchronous or is_invalid_request):
            return False
        if self.runner.state_reads:
            return self.runner.digest_state(await self.runner.read_state(scope)) == image.digests
        return (
            await self.runner.read(self._rule.find, scope) is None if self._rule.find else is_invalid_request
        )

    def _reject(self, error: ErrorResponse) -> DeclaredResult:
        """Fail the step, or in transparent mode return the server's error as that of this call."""
        if not self._transparent or not (error.reply or error.error):
            raise Refused(str(error)) from None
        for block in error.reply["content"] if error.reply else ():
            prefix = f"Error executing tool {error.tool}:"  # of Python servers; names the read that failed
            if block.get("text", "").startswith(prefix):
                block["text"] = block["text"].replace(error.tool, self.runner.name, 1)
        return self._result_type(changed=False, reply=limit_size(error.reply), error=limit_size(error.error))

    async def _build_result(self, response: Response, image: BeforeImage, scope: Scope) -> DeclaredResult:
        value = response.value if self._needs_value else limit_size(response.value)
        result = self._result_type(value=value, reply=limit_size(response.reply))
        if not self.runner.state_reads:
            return result
        state = await self.runner.read_state(scope)
        digests = self.runner.digest_state(state)
        is_applied = self._is_applied(state, scope)
        has_changed = digests != image.digests
        if is_applied is False and (has_changed or self._server.synchronous):
            return result  # recording this state as the call's would let the undo overwrite another writer
        if self.runner.is_state_searched and not (has_changed or any(state.values())):
            return result  # a search that misses the effect does not prove a no-op
        # An equal state alone does not prove a no-op, because the effect may lie outside it.
        return result.model_copy(update={"state": digests, "changed": has_changed or not is_applied})

    def _is_applied(self, state: JsonValue, scope: Scope) -> bool | None:
        """Evaluate `applied`. Only `false` contradicts the call; null and other empty values decide nothing."""
        try:
            verdict = self.runner.fill(self._rule.applied, {**scope, "after": state})
        except EvaluationError:
            return None
        return False if verdict is False else is_truthy(verdict) or None

    async def lookup(self, call: Call[Any]) -> Applied[DeclaredResult] | Absent | Unknown:
        """Determine whether a call took effect, and report the current state."""
        image = remembered(BeforeImage)
        if image is None:
            return Absent()  # nothing is sent before the image is stored
        if problem := self.explain_other_version(image):
            return Unknown(why=problem)
        scope = self._build_scope(call, image)
        async with self._lock:
            is_running = call.key in self._unanswered
            state = await self.runner.read_state(scope)
            found = await self._find(state, scope)
        result = self._interpret_state(image, state, found, scope, is_running=is_running)
        digests = self.runner.digest_state(state)
        if digests == image.digests and not self.runner.is_state_searched:
            return result  # the previous state is back, which is no conflict
        return result.model_copy(update={"observed": {"state": digests}})

    def _interpret_state(
        self,
        image: BeforeImage,
        state: dict[str, JsonValue],
        found: JsonValue,
        scope: Scope,
        *,
        is_running: bool,
    ) -> Applied[DeclaredResult] | Absent | Unknown:
        digests = self.runner.digest_state(state)
        is_own_find = self._rule.find and not self._rule.state
        has_changed = digests != image.digests
        is_attributed = self._is_applied(state, scope) if self._rule.applied else is_own_find
        if found is not None or (is_attributed and has_changed):
            left = digests if is_attributed and has_changed else None
            return Applied(result=self._result_type(value=found, state=left))
        if has_changed:
            return Unknown(
                why="the state has changed, but the declaration cannot attribute that to this call. If the call "
                f"alone changed it, confirm the step with --result '{to_json({'state': digests}).decode()}'"
            )
        if is_running or not self._server.synchronous:
            return Unknown(why="the state is unchanged, but the server may still apply the call")
        return Absent()

    async def _find(self, state: dict[str, JsonValue], scope: Scope) -> JsonValue:
        if state and not self._rule.state:
            return state["found"]
        return await self.runner.read(self._rule.find, scope) if self._rule.find else None

    async def compensate(self, receipt: Receipt[Any, DeclaredResult]) -> Restoration:
        """Compare the state, run the undo actions, and verify that the state was restored."""
        image = receipt.before_as(BeforeImage)
        if image is None or self.explain_other_version(image):
            raise Refused(self.explain_other_version(image) if image else "the call has no before-image")
        scope = self._build_scope(receipt.call, image) | {"result": receipt.result.value}
        async with self._lock:
            try:
                return await self._restore(image, receipt.result.state, scope)
            except EvaluationError as error:
                raise Refused(f"{error}. Correct the declaration, or undo the change manually") from None

    async def _restore(self, image: BeforeImage, left: Digests | None, scope: dict[str, Any]) -> Restoration:
        scope["after"] = await self.runner.read_state(scope)
        current = self.runner.digest_state(scope["after"])
        is_restored = bool(current) and current == image.digests
        conflict = explain_conflict(self.runner, image, left, current)
        if conflict and (left is None or not await self._can_continue(scope, is_restored=is_restored)):
            raise Conflict(conflict)
        if is_unseen(image, left):
            return Restoration.unverified(UNSEEN_MESSAGE)
        if is_restored:
            return Restoration.nothing(RESTORED_MESSAGE)
        actions = [action for action in self._rule.undo if self.runner.is_enabled(action, scope)]
        if not actions:
            raise Refused(
                "no undo action of the declaration applies. Correct `when`, or undo the change manually"
            )
        await self._perform_all([self.runner.prepare(action, scope) for action in actions])
        return await self._verify(image, scope, [action.residue for action in actions if action.residue])

    async def _can_continue(self, scope: Scope, *, is_restored: bool) -> bool:
        """Return whether a deletion or an earlier attempt of this undo explains an unexpected state."""
        if is_restored and self._rule.exists:
            return await self.runner.read(self._rule.exists, scope) is None
        is_retry = activity.in_activity() and activity.info().attempt > 1
        return is_retry and (is_restored or is_truthy(self.runner.fill(self._rule.partly_undone, scope)))

    async def _perform_all(self, actions: list[PreparedAction]) -> None:
        for index, action in enumerate(actions):
            try:
                await self.runner.perform(action)
            except Exception as error:
                if not index or self._rule.partly_undone:
                    raise
                raise Unproven(
                    f"the undo stopped after {index} of {len(actions)} actions: {error}. Complete it manually"
                ) from None

    async def _verify(self, image: BeforeImage, scope: Scope, residue: list[str]) -> Restoration:
        if self.runner.digest_state(await self.runner.read_state(scope)) != image.digests:
            raise Unproven(
                "the undo ran, but the previous state was not restored. Inspect the resource manually"
            )
        if residue:
            return Restoration.residue("; ".join(residue))
        if not self.runner.state_reads:
            return Restoration.unverified(UNVERIFIED_MESSAGE)
        return (
            Restoration.equivalent("the order of lists may differ")
            if self._server.unordered
            else Restoration.exact()
        )

    def explain_other_version(self, image: BeforeImage) -> str | None:
        """Return why an image cannot be interpreted here, or None if the same reads of the same data took it."""
        declaration = self.runner.declaration
        if self._proxy and not self._proxy.has_roots(image):
            return (
                f"the change was made with other roots ({', '.join(image.roots or ['none'])}), so the server may now "
                "reach other data. Close this client, and undo it from a terminal"
            )
        if image.reads == self.runner.reads_digest and image.version <= declaration.version:
            return None
        loaded = (
            "an edited copy" if image.version == declaration.version else f"version {declaration.version}"
        )
        return (
            f"the change was made with version {image.version} of the declaration {declaration.name}, and {loaded} "
            "cannot interpret its before-image. Undo it with the original declaration, or manually"
        )

    def _build_scope(self, call: Call[Any], image: BeforeImage | None) -> dict[str, Any]:
        return self.runner.build_scope(call.request.model_dump(mode="json"), call.key, image)


def limit_size(value: Any) -> Any:
    """Return the value, or None if it is too large for a result."""
    return value if len(to_json(value)) <= MAX_RESPONSE_BYTES else None


def _classify_read_error(error: BaseException) -> Evidence | None:
    return REFUSED if isinstance(error, ErrorResponse) else None
