"""The soak's provider, which lives in the test's process, and the judge of its state.

The provider protects nothing: it deduplicates only calls with a key, and overwrites accounts without comparing.
"""

import asyncio
import itertools
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from pydantic import BaseModel

LATENCY_SECONDS = 0.1
INITIAL = "initial"


class Message(BaseModel):
    """A worker's request. With an `account`, `apply` and `undo` set it to `value`, and `apply` has read `before`."""

    action: Literal["apply", "undo", "find", "read", "alert"]
    pid: int
    saga: str = ""
    step: int = 0
    key: str = ""
    account: str = ""
    value: str = ""
    before: str = ""


@dataclass
class Effect:
    """An applied call. Times are positions in the order of the provider's changes."""

    call: Message
    applied_at: int
    removed_at: int | None = None


class Provider:
    """External state. `observe` is awaited after a call has taken effect and before its response."""

    def __init__(self, observe: Callable[[Message], Awaitable[None]] | None = None) -> None:
        self.effects: dict[str, list[Effect]] = defaultdict(list)
        self.accounts: dict[str, str] = defaultdict(lambda: INITIAL)
        self.alerts: list[Message] = []
        self._clock, self._observe = itertools.count(), observe

    def list_live_steps(self, saga: str) -> list[int]:
        return [effect.call.step for effect in self.effects[saga] if effect.removed_at is None]

    def handle(self, call: Message) -> str:
        """Change the state and return the response."""
        effects = [effect for effect in self.effects[call.saga] if effect.call.step == call.step]
        live = [effect for effect in effects if effect.removed_at is None]
        match call.action:
            case "alert":
                self.alerts.append(call)
            case "read":
                return self.accounts[call.account]
            case "find":
                return "found" if live else "absent"
            case "apply" if not (call.key and any(effect.call.key == call.key for effect in effects)):
                self.effects[call.saga].append(Effect(call, next(self._clock)))
            case "undo" if live:
                live[0].removed_at = next(self._clock)
        if call.account:
            self.accounts[call.account] = call.value
        return "ok"

    async def respond(self, message: dict[str, Any]) -> str:
        """Handle a worker's message, and delay the response."""
        call = Message(**message)
        response = self.handle(call)
        if self._observe and call.action in ("apply", "undo"):
            await self._observe(call)
        await asyncio.sleep(LATENCY_SECONDS)
        return response

    def judge_saga(self, saga: str, committed_steps: int) -> list[str]:
        """Return the violations of a saga that has ended. `committed_steps` is zero if it was undone."""
        effects, live = self.effects[saga], self.list_live_steps(saga)
        applied = [effect.call.step for effect in effects]
        removals = [effect.removed_at for effect in effects if effect.removed_at is not None]
        violations = []
        if len(set(applied)) < len(applied):
            violations.append(f"duplicate effect: {saga} applied the steps {applied}")
        if live != list(range(committed_steps)):
            violations.append(f"wrong result: {saga} committed {committed_steps} steps, and left {live}")
        if removals != sorted(removals, reverse=True):
            violations.append(f"wrong order: the steps of {saga} were undone at {removals}")
        return violations

    def judge_accounts(self, is_committed: Mapping[str, bool]) -> list[str]:
        """Return the violations of isolation: every writer must have read the last committed value."""
        expected: dict[str, str] = defaultdict(lambda: INITIAL)
        writes = [effect for effects in self.effects.values() for effect in effects if effect.call.account]
        violations = []
        for call in (effect.call for effect in sorted(writes, key=lambda effect: effect.applied_at)):
            if call.before != expected[call.account]:
                violations.append(
                    f"broken lock: {call.saga} read {call.before} in {call.account}, not {expected[call.account]}"
                )
            if is_committed.get(call.saga):
                expected[call.account] = call.value
        return violations + [
            f"lost work: {account} ends as {value}, not {expected[account]}"
            for account, value in self.accounts.items()
            if value != expected[account]
        ]
