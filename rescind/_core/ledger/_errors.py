"""Ledger exceptions.

A class's name becomes the type of an activity's failure, which histories store and `reports/_wait_reader.py` reads.
Workers decide by a class's base whether to wait and retry.
"""

from rescind._core.contract._sentences import KEEP_OWNER


class LedgerError(Exception):
    """Base class of all ledger errors."""


class TakenOver(LedgerError):
    """Another owner has claimed the saga. The statement changed nothing."""

    def __init__(self, saga: str, owner: str | None, epoch: int) -> None:
        outcome = "keeps" if owner == KEEP_OWNER else "undoes"
        super().__init__(
            f"Saga {saga} was taken over by {owner or 'an unknown owner'} (epoch {epoch}), which {outcome} its "
            "outstanding steps. This statement changed nothing. To redo the work, use a new workflow run."
        )
        self.saga = saga
        self.owner = owner
        self.epoch = epoch

    def __reduce__(self) -> tuple[type[TakenOver], tuple[str, str | None, int]]:
        return type(self), (self.saga, self.owner, self.epoch)


class LedgerBehind(LedgerError):
    """The ledger was restored from an older backup. No step is started, undone or settled until it is in sync."""

    def __init__(self, found: str = "The ledger is behind Temporal") -> None:
        self.found = found
        super().__init__(
            f"{found}: it was restored from an older backup or is the wrong database. Sagas are paused; no step is "
            "started, undone or settled. Restore a newer backup, or run `rescind restored` (see docs/backup.md)."
        )


class EffectFenced(LedgerError):
    """The effect is being settled or undone, so this attempt must not proceed. Nothing was changed."""


class IllegalTransition(LedgerError):
    """The operation is not allowed in the current state of the effect or saga. Nothing was changed."""


class SagaPurged(TakenOver, IllegalTransition):
    """The saga finished earlier and was purged, so it accepts no writes. The statement changed nothing."""

    def __str__(self) -> str:
        return (
            f"Saga {self.saga} finished earlier and was purged from the ledger, so its steps can be neither repeated "
            "nor undone. This statement changed nothing. To redo the work, start a new workflow."
        )


class LedgerUnavailable(LedgerError):
    """The ledger is unavailable. `ran` is False if the statement provably changed nothing."""

    def __init__(self, message: str, *, ran: bool | None = None) -> None:
        super().__init__(message)
        self.ran = ran


class LedgerLoginRejected(LedgerUnavailable):
    """The server or libpq has rejected the DSN's login, database or options. Nothing was changed."""


class LedgerNotInstalled(LedgerError):
    """The database has no ledger of a version that this program supports. Nothing was changed."""


class LedgerKeyUnavailable(LedgerUnavailable):
    """This process lacks the key or codec for a ledger value. No attempt was started; retry once it has the key."""
