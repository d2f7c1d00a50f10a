"""Answers a repeated submit, such as the second click of a double click, with the result of the first.

A browser abandons the first request and shows only the answer to the second. Each rendered form has a random
`submission` field, so that a form which was filled in again is never taken for a repeat.

Replicas do not share this memory, and need not for safety: a repeat that reaches another one is checked against the
saga's current state like any form.
"""

import asyncio
import copy
import hashlib
from collections.abc import Callable, Coroutine, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse

from rescind.console._cookies import NOTICE_COOKIE


class Submissions:
    """The answers to the forms that are being processed, or were accepted a moment ago."""

    def __init__(self) -> None:
        self._answers: dict[bytes, asyncio.Task[Response]] = {}

    async def answer_once(
        self, request: Request, fields: Mapping[str, str], answer: Callable[[], Coroutine[Any, Any, Response]]
    ) -> Response:
        """Return the response of `answer`, which is not called for a repeat."""
        if "submission" not in fields:
            return await answer()
        key = hashlib.sha256(ascii((request.url.path, request.url.query, fields)).encode()).digest()
        if key not in self._answers:
            self._answers[key] = asyncio.create_task(answer())
            self._answers[key].add_done_callback(partial(self._expire, key))
        response = copy.copy(await asyncio.shield(self._answers[key]))
        response.raw_headers = [*response.raw_headers]  # each request adds its own cookies
        vars(response).pop("_headers", None)  # Starlette's cached view of the first list
        return response

    def _expire(self, key: bytes, task: asyncio.Task[Response]) -> None:
        """Keep a result for as long as its notice is valid. A form that came back can be submitted again at once."""
        response = None if task.cancelled() or task.exception() else task.result()
        if response and (
            response.status_code == HTTPStatus.SEE_OTHER or isinstance(response, StreamingResponse)
        ):
            task.get_loop().call_later(NOTICE_COOKIE.lifetime.total_seconds(), self._answers.pop, key)
        else:
            del self._answers[key]
