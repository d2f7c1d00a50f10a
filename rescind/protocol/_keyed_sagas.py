"""What a workflow with keyed sagas passes to its next run."""

from __future__ import annotations

from pydantic import Field

from rescind.contract._models import FrozenModel
from rescind.protocol._checkpoint import SagaCheckpoint

KEYED_SAGAS_HEADER = "rescind-keyed-sagas"


class InterruptedSaga(FrozenModel):
    """A saga that the next run must undo. `on_failure` holds the names of its notifier activities."""

    checkpoint: SagaCheckpoint
    on_failure: tuple[str, ...] = ()


class KeyedSagasHeader(FrozenModel):
    """The value of the header. Like a checkpoint, it contains no request data.

    Attributes:
        run_id: The run that wrote the header. Temporal also copies the header to retries of the next run.
        execution: The part of the saga IDs that separates cron runs and workflow retries.
        resumable: The sagas whose blocks continued as new, by escaped key.
        interrupted: The other sagas that had not ended, by escaped key.
    """

    run_id: str = ""
    execution: str = ""
    resumable: dict[str, SagaCheckpoint] = Field(default={})
    interrupted: dict[str, InterruptedSaga] = Field(default={})
