"""Reads from the ledger what has become of the sagas that a workflow's history shows, or no longer shows."""

from rescind._core.ledger._client import Ledger
from rescind._core.ledger._errors import SagaPurged
from rescind._core.ledger._report import build_report_from_ledger
from rescind._core.ledger._search import SagaSearch
from rescind._core.ledger._views import SagaView
from rescind._core.protocol._report import Outcome, SagaReport
from rescind._core.protocol._states import SagaState


class CurrentReports:
    """The reports of one namespace's sagas. Both methods raise `SagaPurged` for a saga that has been purged."""

    def __init__(self, ledger: Ledger, namespace_id: str) -> None:
        self._ledger = ledger
        self._namespace_id = namespace_id

    async def refresh(self, earlier: SagaReport) -> SagaReport:
        """Return the ledger's report in place of the history's, unless the history knows more."""
        view = await self._load(f"{self._namespace_id}/{earlier.saga}")
        if view is None:
            return earlier  # the saga has started no step

        current = build_report_from_ledger(view)
        # The ledger learns from the sweeper that a workflow has stopped. Until then, a sealed saga would pass for done.
        awaits_sweeper = view.state in (SagaState.OPEN, SagaState.SEALED) and not view.has_stopped
        if awaits_sweeper and earlier.outcome is Outcome.INCOMPLETE:
            return earlier
        current.error = current.error or earlier.error
        current.beside = [*dict.fromkeys((*current.beside, *earlier.beside))]
        return current

    async def list_reports(
        self, workflow_id: str, first_run_id: str | None, key: str | None
    ) -> list[SagaReport]:
        """Return the reports of a workflow's latest execution, oldest first, or only that of the escaped `key`."""
        search = SagaSearch(self._ledger)
        ids = await search.list_execution_ids(self._namespace_id, workflow_id, first_run_id, key)
        views = [await self._load(ledger_id) for ledger_id in ids]
        return [build_report_from_ledger(view) for view in views if view]

    async def _load(self, ledger_id: str) -> SagaView | None:
        view = await self._ledger.show(ledger_id)
        if view is None and await self._ledger.find_purged(ledger_id, self._namespace_id):
            raise SagaPurged(ledger_id, None, 0)
        return view
