"""The effect ledger: a PostgreSQL record, independent of Temporal, of what every step did and its current state."""

from rescind.evidence._classification import AttemptOutcome
from rescind.ledger._client import Ledger
from rescind.ledger._errors import (
    EffectFenced,
    IllegalTransition,
    LedgerBehind,
    LedgerError,
    LedgerKeyUnavailable,
    LedgerNotInstalled,
    LedgerUnavailable,
    SagaPurged,
    TakenOver,
)
from rescind.ledger._install import install
from rescind.ledger._operator_calls import LookupFinding, OpenEffect, OpenSaga, UnresolvedReason
from rescind.ledger._recovery import Claimed, EffectOutline, Extent, SagaOutline, Unfinished
from rescind.ledger._results import (
    ApproverVote,
    Blocked,
    Busy,
    EffectAddress,
    Fenced,
    Finished,
    GateAnswer,
    Go,
    OpenGate,
    OutstandingEffectRow,
    Refusal,
    Replay,
    Sealed,
    UndoDone,
    UndoGo,
    Wait,
)
from rescind.ledger._results import LedgerRefusal as Refused
from rescind.ledger._retention import ExportResult, PurgedSaga, PurgeResult, verify_export
from rescind.ledger._verify import Difference, Verified
from rescind.ledger._views import EffectView, JournalLine, OpenTool, SagaSummary, SagaView
from rescind.protocol._keys import seal_digest
from rescind.protocol._states import GateState, UndoOutcome

# Names of earlier releases.
Standing = OutstandingEffectRow
Seen = LookupFinding
Said = ApproverVote
HowOpen = UnresolvedReason

__all__ = [
    "ApproverVote",
    "AttemptOutcome",
    "Blocked",
    "Busy",
    "Claimed",
    "Difference",
    "EffectAddress",
    "EffectFenced",
    "EffectOutline",
    "EffectView",
    "ExportResult",
    "Extent",
    "Fenced",
    "Finished",
    "GateAnswer",
    "GateState",
    "Go",
    "HowOpen",
    "IllegalTransition",
    "JournalLine",
    "Ledger",
    "LedgerBehind",
    "LedgerError",
    "LedgerKeyUnavailable",
    "LedgerNotInstalled",
    "LedgerUnavailable",
    "LookupFinding",
    "OpenEffect",
    "OpenGate",
    "OpenSaga",
    "OpenTool",
    "OutstandingEffectRow",
    "PurgeResult",
    "PurgedSaga",
    "Refusal",
    "Refused",
    "Replay",
    "SagaOutline",
    "SagaPurged",
    "SagaSummary",
    "SagaView",
    "Said",
    "Sealed",
    "Seen",
    "Standing",
    "TakenOver",
    "UndoDone",
    "UndoGo",
    "UndoOutcome",
    "Unfinished",
    "UnresolvedReason",
    "Verified",
    "Wait",
    "install",
    "seal_digest",
    "verify_export",
]
