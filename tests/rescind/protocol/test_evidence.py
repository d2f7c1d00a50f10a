"""`decide` agrees with the rules in its docstring for every input."""

import dataclasses
import itertools
import re
from collections import Counter

from rescind._core.protocol._evidence import Action, Declared, Facts, Finding, Stage, decide

STAGES = {
    "Any": set(Stage),
    "Outcome unknown": {Stage.OUTCOME_UNKNOWN},
    "Undo due": {Stage.UNDO_DUE},
    "Compensation returned": {Stage.COMPENSATED},
}
ACTIONS = {
    "Retry": Action.RETRY,
    "Adopt the result": Action.ADOPT,
    "No effect": Action.NO_EFFECT,
    "Compensate": Action.COMPENSATE,
    "Undone": Action.UNDONE,
    "Verify later": Action.VERIFY_LATER,
    "Escalate": Action.ESCALATE,
}


def shows(facts, names):
    return facts.finding.name in names


def overlaps(declared, facts):
    return facts.has_overlap and not declared.undoes_remainder


CONDITIONS = {  # by the rule's number
    1: lambda _, f: f.finding is Finding.OTHER_SYSTEM,
    2: lambda d, f: (
        f.can_retry
        and not (f.keeps_failing and f.finding is Finding.OWN_EFFECT)
        and (
            d.is_idempotent
            or shows(f, ("NO_LOOKUP", "NOTHING", "EARLIER_EFFECT"))
            or (d.resumes_partial and f.finding is Finding.PARTIAL_EFFECT)
        )
    ),
    3: lambda _, f: f.finding is Finding.PARTIAL_EFFECT or (f.is_denied and f.finding is Finding.OWN_EFFECT),
    4: lambda d, f: (
        d.undo_if_unsure
        and (
            shows(f, ("NO_LOOKUP", "FAILED", "INCONCLUSIVE", "NOTHING"))
            or (d.is_idempotent and f.finding is Finding.OWN_EFFECT)
        )
    ),
    5: lambda _, f: f.finding is Finding.OWN_EFFECT,
    6: lambda _, f: shows(f, ("NOTHING", "EARLIER_EFFECT")),
    7: lambda _, f: f.finding is Finding.EARLIER_EFFECT,
    8: lambda _, f: f.has_conflict or f.finding is Finding.UNCLEAR_OWNER,
    9: lambda d, f: (
        f.finding is Finding.NOTHING and (overlaps(d, f) or (f.may_be_gone and not d.undo_if_unsure))
    ),
    10: lambda d, f: not overlaps(d, f),
    11: lambda _, f: f.finding is Finding.SECOND_EFFECT,
    12: lambda _, f: (
        shows(f, ("NOTHING", "EARLIER_EFFECT"))
        or (shows(f, ("NO_LOOKUP", "INCONCLUSIVE")) and not f.may_have_duplicate)
    ),
    13: lambda _, f: shows(f, ("FAILED", "OWN_EFFECT", "PARTIAL_EFFECT")) and not f.is_overdue,
    14: lambda _, __: True,
}

WAITS = {  # when a rule waits for a request that may still arrive
    2: lambda d, _: not d.is_idempotent,
    3: lambda _, f: f.finding is not Finding.OWN_EFFECT,
    4: lambda _, f: f.finding is not Finding.OWN_EFFECT,
    6: lambda _, __: True,
    9: lambda _, __: True,
    12: lambda _, f: f.finding is not Finding.NO_LOOKUP,
}


def combine_flags(model):
    names = [field.name for field in dataclasses.fields(model) if field.type is bool]
    return [
        dict(zip(names, values, strict=True))
        for values in itertools.product((False, True), repeat=len(names))
    ]


def test_every_input_gets_the_action_of_the_first_matching_row():
    cells = re.findall(r"^ *(\d+)\. (.+?): [^>]+> (.+)$", decide.__doc__, re.MULTILINE)
    rows = [(int(number), STAGES[stage], ACTIONS[action]) for number, stage, action in cells]
    declarations, used = [Declared(**flags) for flags in combine_flags(Declared)], Counter()
    for stage, finding, flags in itertools.product(Stage, Finding, combine_flags(Facts)):
        facts = Facts(stage=stage, finding=finding, **flags)
        for declared in declarations:
            number, action = next(
                (number, action)
                for number, stages, action in rows
                if stage in stages and CONDITIONS[number](declared, facts)
            )
            if facts.may_land and number in WAITS and WAITS[number](declared, facts):
                action = Action.WAIT
            assert decide(declared, facts) is action, (number, declared, facts)
            used[number] += 1
    assert used.keys() == CONDITIONS.keys()


def test_nothing_is_declared_or_known_unless_the_caller_says_so():
    facts = Facts(stage=Stage.UNDO_DUE, finding=Finding.NOTHING)
    assert True not in (*dataclasses.astuple(Declared()), *dataclasses.astuple(facts))
