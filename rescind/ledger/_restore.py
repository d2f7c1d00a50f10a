"""Ledger calls that detect and repair lost writes."""

from dataclasses import dataclass

from rescind.ledger._decoders import ResultDecoder, object_decoder, single_value_decoder
from rescind.ledger._errors import LedgerBehind
from rescind.ledger._failover import FailoverCalls
from rescind.ledger._results import EffectAddress
from rescind.ledger._values import truncate_message
from rescind.protocol._states import RecordState


@dataclass(frozen=True, slots=True)
class _SweepCounts:
    """The ledger's sweep count `n`, and Temporal's count `behind` while that is higher."""

    n: int
    behind: int | None


_DECODE_WATERMARK: ResultDecoder[_SweepCounts] = object_decoder(_SweepCounts)
_DECODE_OPTIONAL_STATE: ResultDecoder[RecordState | None] = single_value_decoder(RecordState | None)
_DECODE_COUNT: ResultDecoder[int | None] = single_value_decoder(int | None)


class RestoreCalls(FailoverCalls):
    """Detects and repairs writes that a restored backup or a failover lost."""

    async def compare(self, namespace_id: str, remembered: int | None, *, is_look: bool) -> int:
        """Compare the ledger's sweep count with Temporal's to detect a restored backup, and return the count.

        Args:
            namespace_id: The namespace ID.
            remembered: The count that Temporal recorded, if any.
            is_look: True if the caller is a sweep, which increments the count.

        Raises:
            LedgerBehind: The ledger's count is lower. It rejects all attempts until `bring_in_step` is called.
        """
        watermark = await self._call_function(
            _DECODE_WATERMARK, "compare_watermark", namespace_id, remembered, is_look
        )
        if watermark.behind is not None:
            raise LedgerBehind(
                f"The ledger is behind Temporal (it recorded {watermark.n} sweeps, but Temporal recorded "
                f"{watermark.behind})"
            )
        return watermark.n

    async def mistrust(self, at: EffectAddress, *, late: float, why: str) -> RecordState | None:
        """Record that a restored ledger may have lost an attempt of an effect.

        A recorded final outcome is kept, and None is returned. Otherwise the effect becomes `intended` with one more
        unreported attempt if it has a before-image, or `in_doubt` if it has none.

        Args:
            at: The effect's address. The epoch is ignored.
            late: Seconds in which the lost attempt may still take effect.
            why: The reason to show to operators.
        """
        return await self._call_function(
            _DECODE_OPTIONAL_STATE, "mistrust", at.saga, at.key, list(at.seq), late, truncate_message(why)
        )

    async def bring_in_step(self, namespace_id: str, who: str) -> bool:
        """Mark a restored ledger as in sync, so that attempts can start again. Return False if it was not behind."""
        return await self._call_function(_DECODE_COUNT, "bring_in_step", namespace_id, who) is not None
