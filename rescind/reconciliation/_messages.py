"""What travels between a reconciliation, its activities and the people who speak to it."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from enum import StrEnum

from pydantic import BaseModel, ConfigDict, JsonValue
from temporalio.exceptions import ApplicationError

from rescind.ledger import HowOpen
from rescind.protocol._messages import EffectOrder, Reversal
from rescind.protocol._operator_input import Note, StepName, Who, word_of
from rescind.protocol._states import RecordState, SagaState
from rescind.reconciliation._alerts import Pace


class Verb(StrEnum):
    """What a person can say of an effect, by the Update of this name."""

    RETRY = "retry"
    RESOLVE = "resolve"
    WAIVE = "waive"
    CONFIRM = "confirm"
    ABSENT = "absent"


class _Case(BaseModel):
    model_config = ConfigDict(frozen=True)


class OpenStep(_Case):
    """One effect that needs a person.

    Attributes:
        step: The step's name and number.
        seq: Its place in the saga's order.
        tool: The tool's name.
        summary: The step in words.
        state: `stuck` or `in_doubt`.
        how: How it came to need a person.
        since: When it first did.
        known: The last error, in the provider's own words, or why nobody can tell.
        undo_try: Tries to undo it so far, without those that came too late to call anything.
        tries: Tries that a person's retry may take.
        reversal: How it is settled and undone; None when the worker does not know the tool.
        has_lookup: Whether its tool has a lookup.
    """

    step: str
    seq: tuple[int, ...]
    tool: str
    summary: str
    state: RecordState
    how: HowOpen
    since: datetime
    known: str
    undo_try: int = 0
    tries: int = 1
    reversal: Reversal | None = None
    has_lookup: bool = False

    @property
    def is_irreversible(self) -> bool:
        """Whether it stands and its tool has no undo."""
        known = self.reversal is not None and self.reversal.compensate is None
        return known and self.state is RecordState.STUCK

    @property
    def goes_on_by_itself(self) -> bool:
        """Whether it is tried again without a person: failed undos and lookups are, conflicts and refusals are not."""
        if self.reversal is None or self.how in (HowOpen.CONFLICT, HowOpen.FINAL):
            return False
        if self.state is RecordState.IN_DOUBT:
            return self.has_lookup
        return self.reversal.compensate is not None

    @property
    def can(self) -> tuple[Verb, ...]:
        """What a person can say of it."""
        words: tuple[Verb, ...] = (Verb.RESOLVE, Verb.WAIVE)
        if self.state is RecordState.IN_DOUBT:
            words = (*((Verb.CONFIRM,) if self.reversal else ()), Verb.ABSENT, *words)
            return (Verb.RETRY, *words) if self.reversal and self.has_lookup else words
        can_retry = self.reversal is not None and self.reversal.compensate is not None
        return (Verb.RETRY, *words) if can_retry else words


class WhatIsOpen(_Case):
    """What is open of one saga, and how the worker that looked wants it handled.

    Attributes:
        state: The saga's state in the ledger.
        epoch: Its present epoch.
        error: Why it failed.
        failed_at: Where.
        total: How many effects need a person.
        steps: The newest of them, newest first.
        channels: The names of the worker's alert channels.
        pace: Its schedule.
        shown: Whether the namespace has the search attribute by which the Web UI's list shows that a person is needed.
    """

    state: SagaState
    epoch: int
    error: str | None = None
    failed_at: str | None = None
    total: int = 0
    steps: list[OpenStep] = []
    channels: list[str] = []
    pace: Pace = Pace()
    shown: bool = False


class Word(BaseModel):
    """What a person says of one effect; the argument of each Update.

    Attributes:
        step: The step's name and number, `create_bucket#1`.
        who: Who says it; taken on trust and kept in the journal.
        note: Why, or what was done; `resolve` and `waive` need one.
        result: With `confirm`: the tool's result, as JSON; by default what the lookup finds.
    """

    model_config = ConfigDict(frozen=True, extra="forbid", strict=True)

    step: StepName
    who: Who
    note: Note | None = None
    result: JsonValue = None


class Answer(_Case):
    """What became of an effect by a person's word.

    Attributes:
        step: The step.
        state: Its state now.
        words: The same in words.
        disagreement: What the lookup says against it, which is in the journal, too.
    """

    step: str
    state: RecordState
    words: str
    disagreement: str | None = None


class WordOrder(EffectOrder):
    """Asks the ledger to take a person's word, after the lookup was asked."""

    verb: Verb
    word: Word


class WordTaken(_Case):
    """The word is on record; `seen` is what the lookup said, if it was asked."""

    state: RecordState
    seen: str | None = None
    disagrees: bool = False


_TO_DO: Mapping[HowOpen, str] = {
    HowOpen.IN_DOUBT: (
        "find out at the provider whether it took effect; then say confirm (with its result: it is undone) or absent"
    ),
    HowOpen.CONFLICT: (
        "only a person can tell whether it may be undone: look at what is known; then say retry, or undo it by hand "
        "and say resolve, or waive"
    ),
    HowOpen.FINAL: (
        "another try is of no use as things are: look at the provider; then say retry, or undo it by hand and say "
        "resolve, or waive"
    ),
    HowOpen.FAILED: (
        "it is tried again by itself; say retry when the provider is back, or undo it by hand and say resolve, or waive"
    ),
    HowOpen.UNTRIED: "it can't be undone: make it good by hand and say resolve, or waive",
}


_IN_WORDS: Mapping[HowOpen, str] = {
    HowOpen.IN_DOUBT: "in doubt",
    HowOpen.CONFLICT: "conflict",
    HowOpen.FINAL: "undo refused",
    HowOpen.FAILED: "undo failed",
    HowOpen.UNTRIED: "no undo",
}


_NOTED = (Verb.RESOLVE, Verb.WAIVE)


def to_do(how: HowOpen) -> str:
    """What a person can do about an effect that came to need one in this way."""
    return _TO_DO[how]


def in_words(how: HowOpen) -> str:
    """How an effect came to need a person, in two words."""
    return _IN_WORDS[how]


def not_taken(why: str) -> ApplicationError:
    """A person's word is not taken; nothing was changed by it."""
    return ApplicationError(f"{why}. Nothing was changed", type="NotTaken", non_retryable=True)


def heard(verb: Verb, said: object) -> Word:
    """A person's word as they sent it, checked.

    Raises:
        ApplicationError: It is not what the Update takes; the message names every problem.
    """
    word = word_of(Word, verb, said, not_taken)
    if verb in _NOTED and word.note is None:
        raise not_taken(f"{verb} needs a note: what was done, or why it may stay")
    if verb is not Verb.CONFIRM and word.result is not None:
        raise not_taken(f"{verb} takes no result; to give one, say confirm")
    return word


def fitting(verb: Verb, word: Word, steps: list[OpenStep], closed: Mapping[str, str]) -> OpenStep:
    """The open effect that is spoken of.

    Raises:
        ApplicationError: There is none of this name, or the word does not fit its state; the message says what does.
    """
    found = next((each for each in steps if each.step == word.step), None)
    if found is None:
        if word.step in closed:
            raise not_taken(f"{word.step} is not open any more: {closed[word.step]}")
        names = ", ".join(each.step for each in steps) or "nothing"
        raise not_taken(f"no open step is called {word.step!r}; open: {names}")
    if verb not in found.can:
        raise not_taken(
            f"{verb} does not fit {word.step}, which is {found.state.value.replace('_', ' ')} ({in_words(found.how)}); "
            f"possible: {', '.join(found.can)}"
        )
    return found


def said(verb: Verb, word: Word, state: RecordState) -> str:
    """What became of an effect by a person's word."""
    by = f"by {word.who}{f': {word.note}' if word.note else ''}"
    match verb:
        case Verb.RESOLVE:
            return f"resolved {by}"
        case Verb.WAIVE:
            return f"left standing {by}"
        case Verb.ABSENT:
            return f"declared absent {by}"
        case _:
            return f"{state.value.replace('_', ' ')} after a {verb} {by}"
