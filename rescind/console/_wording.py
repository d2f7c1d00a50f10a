"""Rewords the messages that the console shares with the commands and alerts, so that they speak of its pages.

Workers of any release write some of these texts, and the ledger stores others, so they are adapted when they are shown.
A text that has no entry here appears as it is.
"""

import re
from collections.abc import Mapping

from rescind._core.contract._stored_texts import read_advice
from rescind._core.protocol._pivot_advice import CANCELLATION_ADVICE, FAILED_STEP_ADVICE

_CONTROLS: Mapping[str, str] = {
    "retry": "Retry",
    "resolve": "Resolve",
    "waive": "Waive",
    "confirm": "Confirm",
    "absent": "Absent",
    "hold": "Hold",
    "approve": "Call again",
    "resume": "Preview resume",
}
_VERB = "|".join(_CONTROLS)

# The first rows remove advice on the application's code, which the alerts and the commands still give.
_PHRASES: Mapping[str, str] = {
    rf" ?{re.escape(FAILED_STEP_ADVICE)}\.?": "",
    rf" ?{re.escape(CANCELLATION_ADVICE)}\.?": "",
    r" The lookup must return None for a final decline.*? a slow payment\.?": "",
    r"\. To fail the saga on purpose, raise `ApplicationError`": "",
    r"it is busy or has no `(workflows|activities)`": r"it is busy, frozen or runs no \1",
    r"correct that, run this, and": "correct that, give up, and",
    r"finds the work complete or returns None": "finds the work complete or gone",
    r"(?s)\nTo do it manually, first run this.*": " To do it manually, choose Hold first.",
    r" \(hold --for 0\)": "",
    r"The request to Temporal at .*? failed: [^.]*Workflow Task in failed state\.*": (
        "No worker can run the workflow at the moment, so check the workers."
    ),
    r"\nNothing was started\. Run `rescind dev`.*": " Nothing was sent.",
    r"Start a worker whose client has the RescindPlugin": "Start a worker, and then submit the form again",
    r": check with `\w+`(, and resubmit it if necessary)?": ", so check the saga's page before you repeat it",
    r"(run|repeat) the command( again)?": "submit it again",
    r"`show` says what it needs, and whether `keep` or `undo` applies": "The saga's page says what it needs",
    r"\. (See `rescind show`|`show` gives the decisions about that step)": ". The saga's page has the choices",
    r"\. `show` says why": ". The saga's page says why",
    r"`show` says why": "the saga's page says why",
    r"follow `rescind unresolved`": "decide about it on the saga's page",
    r"end the saga with `keep` or `undo`": "keep its effects or undo it",
    r"and run `rescind keep [^`]*`, or reverse it, starting with `[^`]*`": (
        "and choose Keep the effects on its page, or choose Preview undo there"
    ),
    r"Resume this saga by its name": "Resume this saga from its page",
    r" That needs a prompt, or: rescind .*": "",
    r"^Without a prompt, only this sends the changed request: .*": "",
    r"`reject` (the|its|any) ": r"give up on \1 ",
    r"confirm needs --result '.*'": "fill in its result",
    r'run `rescind retry` for this step, or add "repeat": true to the Update': "choose Retry again",
    r"Run `rescind locks` to see whether": "The locks below show whether",
    r"(?<=[^\s./])\.\.(?=\s|$)": ".",
}
_QUOTED_COMMAND = re.compile(rf"\b([Rr]un|and|or) `(?:rescind )?({_VERB})`")
_PLAIN_COMMAND = re.compile(rf"\b([Rr]un|runs|or) ({_VERB})\b")
_LEADS: Mapping[str, str] = {"Run": "Choose", "run": "choose", "runs": "chooses"}


def reword_message(text: str) -> str:
    """Return a message without commands, flags and code. It may quote a provider, so only known phrases change."""
    for phrase, replacement in _PHRASES.items():
        text = re.sub(phrase, replacement, text)
    return _QUOTED_COMMAND.sub(_name_control, text)


def reword_advice(text: str) -> str:
    """Do the same for the advice about a step, which names its commands without quotes."""
    return _PLAIN_COMMAND.sub(_name_control, reword_message(text))


def reword_error(text: str) -> str:
    """Return a step's error without the advice to its author, which the saga's timeline still shows."""
    return _QUOTED_COMMAND.sub(_name_control, text.removesuffix(read_advice(text)))


def _name_control(command: re.Match[str]) -> str:
    return f"{_LEADS.get(command[1], command[1])} {_CONTROLS[command[2]]}"
