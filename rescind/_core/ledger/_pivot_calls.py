"""Ledger calls about a saga's pivot, the step after which it must go forward. `pivot.sql` has the rules."""

from collections.abc import Sequence

from rescind._core.ledger._connection import LedgerConnection, ResultDecoder, tagged_union_decoder
from rescind._core.ledger._facts import encode_fact
from rescind._core.ledger._results import EffectAddress, LedgerRefusal, Sealed
from rescind._core.ledger._values import truncate_message
from rescind._core.protocol._operator_input import ResultField
from rescind._core.protocol._states import RecordState

_DECODE_DECLARATION: ResultDecoder[Sealed | LedgerRefusal] = tagged_union_decoder(
    sealed=Sealed, refused=LedgerRefusal
)


class PivotCalls(LedgerConnection):
    """The part of `Ledger` for sagas that must go forward."""

    async def declare_pivot(self, at: EffectAddress, digest: str) -> Sealed | LedgerRefusal:
        """Announce a call to the saga's pivot, if the saga could be sealed with this `digest` now."""
        return await self._call_function(
            _DECODE_DECLARATION, "declare_pivot", at.saga, at.epoch, at.key, digest
        )

    async def restore_pivot(self, at: EffectAddress) -> bool:
        """Restore a pivot's announcement that a history shows, and return whether the ledger had lost it.

        Outside a repair, the ledger has then lost whatever followed too, so the pivot's step becomes in doubt.
        """
        return await self._call_for_value(bool, "restore_pivot", at.saga, at.epoch, at.key, list(at.seq))

    async def stop_saga(self, saga: str) -> bool:
        """Record that no workflow will commit a saga past its pivot. Return whether its reconciliation has work."""
        return await self._call_for_value(bool, "stop_saga", saga)

    async def describe_stop(self, saga: str, problem: str, action: str) -> None:
        """Reword the stall of an unfinished saga, if it still has one."""
        await self._call_for_value(int, "describe_stop", saga, truncate_message(problem), action)

    async def record_result_fields(self, saga: str, key: str, fields: Sequence[ResultField]) -> None:
        """Record the fields of the result with which an operator can confirm a failed step."""
        value = encode_fact("result_fields", [field.model_dump() for field in fields])
        await self._call_for_value(RecordState, "record_facts", saga, key, "result_fields", value)

    async def is_undecided(self, at: EffectAddress) -> bool:
        """Return whether a step is in doubt, is a pending pivot, or has failed and waits for an operator's decision."""
        return await self._call_for_value(bool, "is_undecided", at.saga, at.epoch, at.key)
