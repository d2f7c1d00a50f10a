"""How a run without `Patch.EXPLICIT_INTERNAL_CALLS` recognizes Rescind's own calls: by the types of their arguments.

Delete it together with that patch.
"""

from collections.abc import Sequence

from rescind._core.adapters._remote import find_remote_declaration
from rescind._core.adapters._undoable import UNDOABLE_ACTIVITIES
from rescind._core.own_undo._matching import find_compensated_tools
from rescind._core.saga._block import enclosing_blocks
from rescind._core.saga._registry import find_registry, find_unkeyed_block


def depends_on_argument_types(name: str, args: Sequence[object], queue: str) -> bool:
    """Return whether the application's call runs differently if it is taken for Rescind's."""
    if not any(_has_internal_type(arg) for arg in args):
        return False
    # Any other call runs unchanged either way. Histories have no marker for it.
    unkeyed = find_unkeyed_block()
    is_in_saga = bool(enclosing_blocks.get() or (unkeyed and not unkeyed.progress.has_exited))
    declaration = UNDOABLE_ACTIVITIES.get(name) or find_remote_declaration(None, name, queue)
    is_declared = bool(declaration or find_compensated_tools(None, name))
    return is_in_saga or (is_declared and find_registry() is not None)


def _has_internal_type(argument: object) -> bool:
    module = type(argument).__module__
    return module.startswith("rescind.") and not module.startswith("rescind.tools.")
