"""The undo grade in a tool's conformance report."""

from __future__ import annotations

from enum import StrEnum


class CertifiedGrade(StrEnum):
    """How well the undo restored external state during the conformance checks, from best to worst."""

    EXACT = "exact"
    EQUIVALENT = "equivalent"
    RESIDUE = "residue"
    UNVERIFIED = "unverified"

    @property
    def sentence(self) -> str:
        """A one-sentence description of the grade."""
        return _GRADE_DESCRIPTIONS[self]


_GRADE_DESCRIPTIONS = {
    CertifiedGrade.EXACT: "The undo restored the external state exactly.",
    CertifiedGrade.EQUIVALENT: "The undo restored an equivalent state; nothing depends on the differences.",
    CertifiedGrade.RESIDUE: "The undo reverses what it can and reports what remains.",
    CertifiedGrade.UNVERIFIED: "No undo was verified.",
}
