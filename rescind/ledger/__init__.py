"""The effect ledger: a PostgreSQL record, independent of Temporal, of what every step did and its current state."""

from rescind.ledger._client import Ledger
from rescind.ledger._errors import (
    EffectFenced,
    IllegalTransition,
    LedgerBehind,
    LedgerError,
    LedgerNotInstalled,
    LedgerUnavailable,
    TakenOver,
)
from rescind.ledger._install import install
from rescind.ledger._results import (
    ApproverVote,
    Busy,
    Claimed,
    EffectAddress,
    EffectOutline,
    EffectView,
    Extent,
    Fenced,
    Finished,
    GateAnswer,
    Go,
    JournalLine,
    LookupFinding,
    OpenEffect,
    OpenGate,
    OpenSaga,
    OpenTool,
    OutstandingEffectRow,
    Refusal,
    Replay,
    SagaOutline,
    SagaSummary,
    SagaView,
    Sealed,
    UndoDone,
    UndoGo,
    Unfinished,
    UnresolvedReason,
    Wait,
)
from rescind.ledger._results import LedgerRefusal as Refused
from rescind.ledger._verify import Difference, Verified
from rescind.protocol._keys import seal_digest
from rescind.protocol._states import GateState

# Names of earlier releases.
Standing = OutstandingEffectRow
Seen = LookupFinding
Said = ApproverVote
HowOpen = UnresolvedReason

__all__ = [
    "ApproverVote",
    "Busy",
    "Claimed",
    "Difference",
    "EffectAddress",
    "EffectFenced",
    "EffectOutline",
    "EffectView",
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
    "LedgerNotInstalled",
    "LedgerUnavailable",
    "LookupFinding",
    "OpenEffect",
    "OpenGate",
    "OpenSaga",
    "OpenTool",
    "OutstandingEffectRow",
    "Refusal",
    "Refused",
    "Replay",
    "SagaOutline",
    "SagaSummary",
    "SagaView",
    "Said",
    "Sealed",
    "Seen",
    "Standing",
    "TakenOver",
    "UndoDone",
    "UndoGo",
    "Unfinished",
    "UnresolvedReason",
    "Verified",
    "Wait",
    "install",
    "seal_digest",
]
