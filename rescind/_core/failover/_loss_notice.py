"""Tells operators which sagas were active while the ledger lost writes, because a repair lacks some details.

The evidence is a write that a history shows and the ledger lacks. A crash under load can also leave that without a
loss, for example if it kept an outcome from being recorded. Nothing tells the two apart, so both are reported.
"""

from datetime import UTC, datetime

from temporalio.client import Client

from rescind._core.failover._ledger_rebuild import LedgerRebuilder
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.protocol._payloads import Notice, NoticeText
from rescind._core.worker.coordination._start_recovery import send_notice

_MAX_LISTED_SAGAS = 20


async def report_loss(client: Client, rebuilder: LedgerRebuilder, complete_at: datetime) -> None:
    """Send one alert about a repair that has evidence of a loss after `complete_at`, unless no saga was active then.

    Raises:
        temporalio.service.RPCError: The server is unavailable. The call can be repeated.
    """
    sagas = sorted(rebuilder.active_sagas, key=lambda saga: (saga not in rebuilder.restored, saga))
    if not sagas:
        return
    listed = ", ".join(parse_saga_id(saga).short_name for saga in sagas[:_MAX_LISTED_SAGAS])
    if len(sagas) > _MAX_LISTED_SAGAS:
        listed += f" and {len(sagas) - _MAX_LISTED_SAGAS} more"
    period = " and ".join(
        f"{time.astimezone(UTC):%Y-%m-%d %H:%M:%S}" for time in (complete_at, datetime.now(UTC))
    )
    text = NoticeText(
        key=f"lost-writes#{complete_at.timestamp()}",
        what=f"the ledger has lost writes between {period} UTC. Sagas that were active then: {len(sagas)} ({listed})",
        world=(
            f"the repair has restored {len(rebuilder.restored)} of them from Temporal's histories, which lack some "
            "details, so a call or an undo can be repeated or missed without a further alert"
        ),
        to_do="check `rescind unresolved`, and compare these sagas with the providers as docs/backup.md describes",
    )
    first = min(sagas)  # a repeated repair restores none, and must still choose the same
    await send_notice(client, Notice(saga=first, task_queue=rebuilder.active_sagas[first], cause=text))
