"""Ledger calls about a saga's point of no return. `pivot.sql` has the rules."""

from rescind._core.ledger._connection import LedgerConnection, ResultDecoder, tagged_union_decoder
from rescind._core.ledger._results import EffectAddress, LedgerRefusal, Sealed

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
        """Restore an announcement, and return whether it was lost. Outside a repair, its step is then in doubt."""
        return await self._call_for_value(bool, "restore_pivot", at.saga, at.epoch, at.key, list(at.seq))

    async def stop_saga(self, saga: str) -> bool:
        """Record that no workflow will commit a saga past its pivot. Return whether its reconciliation has work."""
        return await self._call_for_value(bool, "stop_saga", saga)

    async def is_undecided(self, at: EffectAddress) -> bool:
        """Return whether a step is in doubt, or has failed and waits for an operator's decision."""
        return await self._call_for_value(bool, "is_undecided", at.saga, at.epoch, at.key)
