"""Names the companion queue, on which a workflow-only worker serves Rescind's activities."""

from rescind.protocol._keys import MAX_ID_BYTES, shorten_id

_COMPANION_SUFFIX = ".rescind"


def get_companion_queue(task_queue: str) -> str:
    """Return the companion queue of an application's task queue."""
    return shorten_id(task_queue, MAX_ID_BYTES - len(_COMPANION_SUFFIX)) + _COMPANION_SUFFIX


def get_application_queue(task_queue: str) -> str:
    """Return the application's task queue for a queue name from a workflow history."""
    return task_queue.removesuffix(_COMPANION_SUFFIX)
