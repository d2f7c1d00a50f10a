"""Tells the operator that a saga was purged, instead of reporting no saga or selecting another one."""

import re
from dataclasses import replace

from rescind._core.ledger._report import strip_namespace
from rescind._core.ledger._retention import PurgedSaga
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._keys import escape_saga_key, parse_saga_id
from rescind._core.protocol._states import SagaState
from rescind._operator._errors import ExitCode, Stopped
from rescind.ledger import Ledger


async def reject_purged_saga(
    ledger: Ledger, identifier: str, namespace_id: str | None, match: SagaView | None
) -> None:
    """Raise `Stopped` if `identifier` may mean a purged saga rather than `match`, the best of the remaining sagas."""
    purged = await _find_tombstone(ledger, identifier, namespace_id)
    if purged is None or (match and not _takes_precedence(purged, match)):
        return
    alternative = f" To select a saga that remains, use its ID: {strip_namespace(match.id)}" if match else ""
    raise Stopped(
        f"Saga {strip_namespace(purged.id)} {_format_outcome(purged)} and was purged on "
        f"{purged.purged.astimezone():%Y-%m-%d}, so it can no longer be shown or undone. Nothing was changed. Look for "
        f"its steps in an earlier `rescind ledger export`.{alternative}",
        ExitCode.BAD_INPUT,
    )


async def _find_tombstone(ledger: Ledger, identifier: str, namespace_id: str | None) -> PurgedSaga | None:
    if purged := await ledger.find_purged(identifier, namespace_id):
        return purged
    for separator in re.finditer("~(?=.)", identifier):
        key = identifier[separator.end() :]
        for escaped in dict.fromkeys((key, escape_saga_key(key))):
            if purged := await ledger.find_purged(identifier[: separator.start()], namespace_id, key=escaped):
                return purged
    return None


def _takes_precedence(purged: PurgedSaga, match: SagaView) -> bool:
    """Return whether the purged saga is from a later execution, or makes the choice of a keyed saga a guess."""
    remaining = parse_saga_id(match.id)
    if replace(parse_saga_id(purged.id), key=remaining.key) == remaining:
        return bool(remaining.key)
    return purged.started > match.started


def _format_outcome(purged: PurgedSaga) -> str:
    if purged.state is SagaState.COMMITTED:
        return "completed"
    return "was closed with effects left in place" if purged.has_effects else "was undone"
