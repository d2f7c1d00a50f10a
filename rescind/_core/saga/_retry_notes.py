"""Makes Rescind's own retry timers visible, by noting them in the workflow's memo for as long as they last.

A workflow's description lists no timers, so a saga that retries on one looks like a saga that sleeps. It does include
the memo. The sweeper therefore needs no further request, and `show` needs neither a worker nor a row in the ledger.

With a payload codec, the memo's entry, such as `rescind_retry_0`, remains afterwards with the value None.
"""

import asyncio
import itertools
from collections.abc import Callable, Generator
from contextlib import contextmanager
from datetime import datetime, timedelta
from weakref import WeakKeyDictionary

from temporalio import workflow

from rescind._core.contract._models import FrozenModel
from rescind._core.protocol._keys import parse_saga_id
from rescind._core.saga._cancellation import raise_if_evicted
from rescind._core.saga._patches import Patch

RETRY_MEMO_PREFIX = "rescind_retry_"
"""Followed by the lowest free number. Keys are reused, because a payload codec keeps the server from deleting them."""

_keys_by_run: WeakKeyDictionary[asyncio.AbstractEventLoop, set[str]] = WeakKeyDictionary()


class RetryNote(FrozenModel):
    """Why a workflow repeats a step's call or, without a `step`, its rollback.

    The note is stored in the memo as JSON, and read by `reports/_wait_reader.py`, possibly of another release.
    `activity` and `activity_id` identify the activity that each retry schedules. `noting_retries` sets `workflow_id`
    and `since`.
    """

    saga: str
    cause: str
    advice: str
    step: str | None = None
    activity: str = ""
    activity_id: str = ""
    workflow_id: str = ""
    since: datetime | None = None


@contextmanager
def noting_retries(waited: timedelta = timedelta()) -> Generator[Callable[[RetryNote], None]]:
    """Yield a function that stores a note in the memo, and remove the note when the block ends.

    Only the first note is stored. `waited` is the time that earlier retries have taken, by which it is backdated.
    Storing and removing the note are commands, so moving either one needs a `Patch`.
    """
    key = ""  # the memo's key, once a note is stored
    run = asyncio.get_running_loop()

    def store(note: RetryNote) -> None:
        nonlocal key
        if not key and Patch.NOTE_RETRIES.is_active_for(parse_saga_id(note.saga).key):
            used = _keys_by_run.setdefault(run, set())
            keys = (f"{RETRY_MEMO_PREFIX}{number}" for number in itertools.count())
            key = next(each for each in keys if each not in used)
            used.add(key)
            origin = {"workflow_id": workflow.info().workflow_id, "since": workflow.now() - waited}
            workflow.upsert_memo({key: note.model_copy(update=origin).model_dump(mode="json")})

    try:
        yield store
    except GeneratorExit:  # the garbage collector may be running in another workflow
        key = ""  # so `finally` must not touch the memo
        raise
    finally:
        if key:
            raise_if_evicted()
            _keys_by_run[run].remove(key)
            workflow.upsert_memo({key: None})
