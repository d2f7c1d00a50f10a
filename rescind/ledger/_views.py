"""Read-only ledger queries."""

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Annotated, Any

from pydantic import BeforeValidator, JsonValue

from rescind.contract._models import Repeat
from rescind.ledger._connection import LedgerConnection
from rescind.ledger._decoders import ResultDecoder, object_decoder, single_value_decoder
from rescind.ledger._results import StoredOrigin
from rescind.ledger._values import StoredJson
from rescind.protocol._states import RecordState, SagaState


@dataclass(frozen=True, slots=True)
class OpenTool:
    """A tool and schema version that an outstanding effect still needs."""

    tool: str
    version: int


@dataclass(frozen=True, slots=True)
class EffectView:
    """An effect's row in the ledger. `tables.sql` describes the columns."""

    key: str
    seq: tuple[int, ...]
    tool: str
    version: int
    repeat: Repeat | None
    digest: str
    request: StoredJson
    state: RecordState
    fenced: bool
    attempt: int
    unproven: tuple[int, ...]
    before: StoredJson
    result: StoredJson
    changed: bool
    found: bool
    undo_try: int
    dirty: bool
    restoration: StoredJson
    error: str | None
    origin: StoredOrigin = None


@dataclass(frozen=True, slots=True)
class JournalLine:
    """A journal entry: its sequence number, its time, the operation and the changes it made."""

    n: int
    at: datetime
    event: str
    body: JsonValue


@dataclass(frozen=True, slots=True)
class SagaSummary:
    """A saga in a listing. `standing` counts outstanding effects, `left_standing` those resolved with residue."""

    id: str
    state: SagaState
    epoch: int
    owner: str | None
    effects: int
    standing: int
    started: datetime
    left_standing: int = 0
    has_unresolved_step: bool = False


@dataclass(frozen=True, slots=True)
class SagaView:
    """A saga with its effects and journal. `part` holds the effect keys of a partial undo in progress."""

    id: str
    state: SagaState
    epoch: int
    owner: str | None
    part: tuple[str, ...]
    report: StoredJson
    started: datetime
    effects: tuple[EffectView, ...]
    journal: tuple[JournalLine, ...]
    min_version: int | None = None

    @property
    def task_queues(self) -> list[str]:
        """The task queues on which the steps ran, as far as they are stored."""
        return list(
            dict.fromkeys(str(effect.origin["task_queue"]) for effect in self.effects if effect.origin)
        )


def _flatten_saga_view(response: dict[str, Any]) -> dict[str, Any] | None:
    """Merge a saga's row with its effects and journal."""
    row: dict[str, Any] | None = response["saga"]
    return row and response | row


_DECODE_SAGA_VIEW: ResultDecoder[SagaView | None] = object_decoder(
    Annotated[SagaView | None, BeforeValidator(_flatten_saga_view)]
)
_DECODE_SUMMARIES: ResultDecoder[list[SagaSummary]] = single_value_decoder(list[SagaSummary])
_DECODE_SAGA_VIEWS: ResultDecoder[list[SagaView]] = single_value_decoder(list[SagaView])
_DECODE_TOOLS: ResultDecoder[list[OpenTool]] = single_value_decoder(list[OpenTool])


class ViewCalls(LedgerConnection):
    """Reads sagas without changing them."""

    async def show(self, saga: str) -> SagaView | None:
        """Return a saga with its effects and journal, or None if it does not exist."""
        return await self._call_function(_DECODE_SAGA_VIEW, "show", saga)

    async def sagas(self, prefix: str = "", limit: int = 100) -> list[SagaSummary]:
        """Return the newest sagas whose ID (`<namespace ID>/<workflow ID>/<first run ID>`) starts with `prefix`."""
        return await self._call_function(_DECODE_SUMMARIES, "list_sagas", prefix, limit, "{}")

    async def sagas_of(self, workflow_id: str, limit: int = 100) -> list[SagaSummary]:
        """Return the newest sagas of a workflow ID in all namespaces, including IDs of the form `<workflow_id>/...`."""
        return await self._call_function(_DECODE_SUMMARIES, "sagas_of", workflow_id, limit)

    async def list_changes(
        self,
        prefix: str,
        limit: int,
        *,
        ids: Sequence[str] | None = None,
        since: str | None = None,
        before: str | None = None,
    ) -> list[SagaView]:
        """Return the sagas of a history, without journals, results and before-images. See `rescind.history`."""
        chosen = None if ids is None else list(ids)
        return await self._call_function(
            _DECODE_SAGA_VIEWS, "list_changes", prefix, chosen, since, before, limit
        )

    async def open_tools(self, namespace_id: str) -> list[OpenTool]:
        """Return the tool versions that a namespace's unfinished sagas and unresolved effects still need."""
        return await self._call_function(_DECODE_TOOLS, "open_tools", namespace_id)
