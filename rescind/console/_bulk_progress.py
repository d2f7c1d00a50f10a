"""The page of a running bulk action. It grows as results arrive, so it needs no script."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Sequence
from contextlib import aclosing, suppress
from datetime import UTC, datetime

from rescind._operator._bulk_run import BulkResult, BulkRun, BulkTarget
from rescind.console._rendering import TEMPLATES

_LOG = logging.getLogger(__name__)

_KEEP_ALIVE_SECONDS = 10.0
_UNREAD_SECONDS = 2.0
"""How long a run outlasts its last reader. After a double click, the second request takes over within that time."""

_RESULTS_MARKER = b"<!-- results -->"
_UNKNOWN_RESULT = "It may or may not have been sent, because {}. Check its saga."


class BulkProgress[TargetT: BulkTarget]:
    """A run that lasts while its page is being read. Each reader gets the whole page, with a result for every step.

    `unsent` has the results of the previewed steps that are no longer among the `targets`. `build_review_url`
    returns the preview of the steps that were not cleared.
    """

    def __init__(
        self,
        page: bytes,
        bulk: BulkRun[TargetT],
        targets: Sequence[TargetT],
        unsent: Sequence[BulkResult[BulkTarget]],
        build_review_url: Callable[[Sequence[BulkTarget]], str],
    ) -> None:
        start, _, self._end = page.partition(_RESULTS_MARKER)
        self._bulk = bulk
        self._targets = targets
        self._build_review_url = build_review_url
        self._total = len(targets) + len(unsent)
        self._done = 0
        self._remaining: list[BulkTarget] = []
        self._chunks = [start]
        self._has_news = asyncio.Event()
        self._readers = 0
        self._task: asyncio.Task[None] | None = None
        for result in unsent:
            self._add_result(result)

    async def __aiter__(self) -> AsyncGenerator[bytes]:
        """Yield the page, with white space before a proxy would close the idle connection."""
        task = self._task = self._task or asyncio.create_task(self._send_all())
        self._readers += 1
        position = 0
        try:
            while position < len(self._chunks) or not task.done():
                if position == len(self._chunks):
                    with suppress(TimeoutError):
                        await asyncio.wait_for(self._has_news.wait(), _KEEP_ALIVE_SECONDS)
                news = self._chunks[position:]
                position += len(news)
                yield b"".join(news) or b"\n"
            yield self._end
        finally:
            self._readers -= 1
            task.get_loop().call_later(_UNREAD_SECONDS, self._stop_if_unread, task)

    def _stop_if_unread(self, task: asyncio.Task[None]) -> None:
        if not self._readers:
            task.cancel()

    async def _send_all(self) -> None:
        unanswered = {(target.saga, target.step): target for target in self._targets}
        reason = "the page was left"
        try:
            async with aclosing(self._bulk.run(self._targets)) as results:
                async for result in results:
                    del unanswered[result.target.saga, result.target.step]
                    self._add_result(result)
        except Exception:  # noqa: BLE001  (the page has begun, so it cannot become an error page)
            _LOG.exception("A bulk action failed")
            reason = "the console failed unexpectedly, and has logged the error"
        finally:
            for target in unanswered.values():
                self._add_result(BulkResult(target, "unresolved", _UNKNOWN_RESULT.format(reason)))
            self._add_chunk(None)

    def _add_result[T: BulkTarget](self, result: BulkResult[T]) -> None:
        self._done += 1
        if result.outcome != "cleared":
            self._remaining.append(result.target)
        self._add_chunk(result)

    def _add_chunk(self, result: object) -> None:
        """Render a result, or the summary for None, and wake the readers."""
        chunk = TEMPLATES.get_template("bulk_result.html").render(
            result=result,
            done=self._done,
            cleared=self._done - len(self._remaining),
            total=self._total,
            review_url=None if result else self._build_review_url(self._remaining),
            now=datetime.now(UTC),
        )
        self._chunks.append(chunk.encode())
        self._has_news.set()
        self._has_news = asyncio.Event()
