"""Import modules, and print whether each declared compensation is simply retried after an unknown outcome.

Run `python -m tests.docs.compensations MODULE...`. Programs reuse activity names, so each needs a process of its own.
"""

import importlib
import json
import sys

from rescind._core.adapters._remote import REMOTE_DECLARATIONS
from rescind._core.adapters._step_kind import get_step_kind
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.contract._tool import AnyTool
from rescind._core.protocol._step_facts import StepFacts, UnknownCompensation
from rescind._core.protocol._undo_facts import AttemptFacts, LedgerFacts, LookupFacts, ToolFacts, UndoFacts
from rescind._core.protocol._undo_rules import is_blind_repeat
from rescind._core.worker.lookup._lookup import read_declaration


def is_simply_retried(tool: AnyTool) -> bool:
    """Ask the engine's rule about a compensation whose worker was killed, so that only its declaration is known."""
    kind = get_step_kind(tool)
    facts = UndoFacts(
        declared=read_declaration(tool),
        tool=ToolFacts(is_transactional=kind.is_transactional, is_undo_idempotent=kind.is_undo_idempotent),
        stored=StepFacts(unknown_undo=UnknownCompensation()),
        ledger=LedgerFacts(),
        attempt=AttemptFacts(sends_key=kind.undo_names_key),
        lookup=LookupFacts(),
    )
    return not is_blind_repeat(facts)


if __name__ == "__main__":
    for module in sys.argv[1:]:
        importlib.import_module(module)
    tools = [entry.tool for entry in (*UNDOABLE_ACTIVITIES.values(), *REMOTE_DECLARATIONS.values())]
    json.dump({tool.name: is_simply_retried(tool) for tool in tools if tool.compensate}, sys.stdout)
