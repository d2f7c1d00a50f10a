"""Compares a provider's final state with what the sagas' reports say."""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from enum import StrEnum

from tests.support.exemptions import Exemption
from tests.system.providers.cells import Cell
from tests.system.providers.fakes import Entry, LaggingReads, Party, Provider


@dataclass(frozen=True)
class Claim:
    """What a saga's report says.

    Attributes:
        is_unverified: An undo is graded `unverified` or `residue`.
        unrepeated_alerts: The number of alerts which say that its compensation was not repeated.
        overruled_alerts: The number of alerts which say that its step counts as successful in spite of its errors.
    """

    is_committed: bool = False
    is_escalated: bool = False
    is_unverified: bool = False
    unrepeated_alerts: int = 0
    overruled_alerts: int = 0


class Kind(StrEnum):
    """The ways in which a cell can be wrong."""

    LEFT_BEHIND = "an effect of an undone saga remains"
    MISSING = "a committed saga lacks its effect"
    DUPLICATE = "an effect or its compensation happened twice"
    LOST_WORK = "another party's work was removed"
    NEEDLESS_ESCALATION = "an operator was called needlessly"
    NEEDLESS_FAILURE = "a saga failed needlessly"
    DROPPED_UNDO = "a compensation never returned, and no operator was told"
    DROPPED_ERROR = "a lookup replaced an error, and no operator was told"
    WRONG_ALERT = "an alert about a step had no cause, or came twice"
    STALL = "a saga did not end"


@dataclass(frozen=True)
class Harm:
    """Wrong external state, and the party whose report has to admit it."""

    kind: Kind
    party: Party


def find_harms(provider: Provider, claims: Mapping[Party, Claim]) -> set[Harm]:
    """Return how external state differs from that of the committed parties alone."""
    harms = {Harm(Kind.DUPLICATE, party) for party, count in provider.excess_undos.items() if count}
    is_wanted = provider.is_shared and any(claim.is_committed for claim in claims.values())
    for party, claim in claims.items():
        written = [entry for entry in provider.entries if entry.author == party]
        if len(written) > len({entry.part for entry in written}):
            harms.add(Harm(Kind.DUPLICATE, party))
        if claim.is_committed:
            harms.update(_find_gaps(provider, party, provider.entries if provider.is_shared else written))
        elif not is_wanted and any(entry.removed_at is None for entry in written):
            harms.add(Harm(Kind.LEFT_BEHIND, party))
    return harms


def _find_gaps(provider: Provider, party: Party, entries: list[Entry]) -> Iterator[Harm]:
    for part in range(provider.parts):
        candidates = [entry for entry in entries if entry.part == part]
        if all(entry.removed_by or entry.is_pending for entry in candidates):
            remover = candidates[-1].removed_by if candidates else None
            yield Harm(Kind.LOST_WORK, remover) if remover and remover != party else Harm(Kind.MISSING, party)


def needs_operator(cell: Cell, provider: Provider, claims: Mapping[Party, Claim]) -> bool:
    """Return whether the own saga may escalate under a recommended declaration. Any other escalation is needless.

    The saga must have failed, and one of these must hold:

    - No recorded fact can settle the case: the step's request went to an account that the worker has since lost; or
      its outcome is unknown and there is no lookup; or it failed definitely, and a lookup by the arguments finds a
      complete effect. The same facts would result if an outside writer had just made that effect and caused the error.
    - Its compensation has lost its response, and the search lags, so that it may never have shown the effect. Then
      "not found" does not prove that the compensation has worked, and a repeat could refund twice.
    - An undo would remove another's work: a neighbour committed a shared effect that did not exist when the own step
      began, and that the own step therefore made or may have made.
    """
    is_out_of_reach = provider.account != "first"
    is_concurrent = cell.neighbour in ("racing", "during", "during_undo") and "lock" not in cell.declared
    is_relied_on = provider.is_shared and is_concurrent and claims.get("neighbour", Claim()).is_committed
    is_undo_unknown = "own" in provider.unanswered_undos and isinstance(provider, LaggingReads)
    is_unsettled = is_out_of_reach or is_undo_unknown or _is_undecidable(cell)
    return not claims["own"].is_committed and (is_unsettled or is_relied_on)


def _is_undecidable(cell: Cell) -> bool:
    declared, mishaps = cell.declared, cell.fault.write
    if not declared.has_lookup:
        return any(mishap != "declined" for mishap in mishaps)
    return "by_arguments" in declared and "broken halfway" in mishaps and declared.provider.parts == 1


def find_violations(cell: Cell, provider: Provider, claims: Mapping[Party, Claim]) -> set[Kind]:
    """Any declaration must admit its harm, and none may do anything twice. A recommended one must do no harm."""
    may_escalate = needs_operator(cell, provider, claims)
    violations = {
        *_check_unrepeated_undos(cell, provider, claims),
        *_check_overruled_error(cell, provider, claims["own"]),
    }
    for harm in find_harms(provider, claims):
        claim = claims[harm.party]
        if cell.declared.is_recommended:
            is_allowed = harm == Harm(Kind.LEFT_BEHIND, "own") and claim.is_escalated and may_escalate
        else:
            is_alerted = claim.is_escalated or (harm.kind is Kind.MISSING and claim.overruled_alerts > 0)
            is_allowed = harm.kind is not Kind.DUPLICATE and (is_alerted or claim.is_unverified)
            if is_allowed and not (harm.kind is Kind.LEFT_BEHIND and claim.is_escalated):
                Exemption.WEAK_DECLARATION.excuse(cell.name)
        violations.update([] if is_allowed else [harm.kind])
    escalated = {party for party, claim in claims.items() if claim.is_escalated}
    if cell.declared.is_recommended and escalated - ({"own"} if may_escalate else set()):
        violations.add(Kind.NEEDLESS_ESCALATION)
    if _must_commit(cell) and not claims["own"].is_committed:
        violations.add(Kind.NEEDLESS_FAILURE)
    return violations


def _check_unrepeated_undos(cell: Cell, provider: Provider, claims: Mapping[Party, Claim]) -> Iterator[Kind]:
    """A compensation that never returned must alert, unless `state` shows all of its work."""
    for party, claim in claims.items():
        is_dropped = party in provider.unanswered_undos and "restores" not in cell.declared
        expected = int(is_dropped and not claim.is_escalated)
        if claim.unrepeated_alerts != expected:
            yield Kind.WRONG_ALERT if claim.unrepeated_alerts else Kind.DROPPED_UNDO


def _check_overruled_error(cell: Cell, provider: Provider, claim: Claim) -> Iterator[Kind]:
    """An activity that never returned succeeds quietly only if one attempt may have acted, and lost its response.

    A call that is not idempotent is repeated only once the lookup has shown that its earlier attempt had no effect.
    """
    mishaps = [each for each in cell.fault.write[:2] if each != "declined" or "bare" in cell.declared]
    if "not_idempotent" in cell.declared:
        mishaps = [each for each in mishaps if each != "lost request"][:1]
    has_failed = len(mishaps) > 1 or any(
        each in ("failed halfway", "broken halfway", "pending") for each in mishaps
    )
    is_found = cell.declared.has_lookup and any(
        each.author == "own" and not each.is_pending for each in provider.entries
    )
    has_succeeded = claim.is_committed or (cell.ending == "failure" and is_found)
    is_adopted = has_succeeded and "own" not in provider.answered_writes
    if claim.overruled_alerts != int(has_failed and is_adopted and "tool" not in cell.declared):
        yield Kind.WRONG_ALERT if claim.overruled_alerts else Kind.DROPPED_ERROR


def _must_commit(cell: Cell) -> bool:
    """Reject an engine that is safe only because it commits nothing."""
    is_alone = cell.neighbour in ("alone", "undone_before")
    if cell.ending != "commit" or (cell.declared.provider.is_exclusive and not is_alone):
        return False
    if cell.declared.is_recommended:
        return cell.fault.is_transient and not _is_undecidable(cell)
    return is_alone and not cell.fault.write
