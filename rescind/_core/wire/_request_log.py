"""The requests of one call of a step or compensation, and the doubts that they raise.

A request is *lost* if it was sent and got no whole response, a 502 or a 504, or a 500 after which it was sent again. A
503 is not, because clients resend after it in ordinary traffic, and it seldom follows a write. The *main write* is
one that contains the step's key, or else the call's only write. Any other POST may only have logged in or searched,
so a doubt about it sends no alert of its own.

1. If a call ends with its main write lost, or with a failed repeat of it, its decline proves nothing.
2. If a lost write without an idempotency key is sent again, it may have taken effect twice.
3. A decline or a retryable error answers one request, and says nothing about the writes before that.

Redis commands count only for the second rule. Paths, headers and bodies are read once and are not kept.
"""

import re
from collections import deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import NamedTuple

from rescind._core.wire._meanings import Buffer, cut_middle, find_doubling_command, read_meaning
from rescind._core.wire._senders import Stack, capture_stack, describe_sender

_MAX_REQUESTS = 1000
_MAX_NAMED_REQUESTS = 5

_LOST_STATUSES = (None, 502, 504)

_REPLAYED_STATUSES = (400, 402, 404)
"""A provider with idempotency keys gives every copy of a request this answer, or none."""


@dataclass(slots=True, eq=False, kw_only=True)
class SentRequest:
    """A request that has left the process.

    Attributes:
        method: The HTTP method, or the Redis command.
        host: The host, perhaps with its port.
        operation: See `Meaning`.
        target_hash: Equal for a request and its repeat.
        path_hash: Also equal if the repeat has another host or query, as after a failover or with a new signature.
        is_write: Whether it may have an effect.
        is_http: False for Redis.
        has_key: Whether it has an idempotency key that its provider is known to use.
        names_step: Whether it contains the step's key.
        stack: The calls that sent a write.
        status: The status of its response, or None while it has none, and if a success has broken off.
    """

    method: str
    host: str
    operation: str = ""
    target_hash: int
    path_hash: int | None = None
    is_write: bool
    is_http: bool = True
    has_key: bool = False
    names_step: bool = False
    stack: Stack = ()
    status: int | None = None

    @property
    def name(self) -> str:
        """What alerts and reports call the request."""
        return f"{self.method} {self.host} at {describe_sender(self.stack, self.operation).line}"

    @property
    def pattern(self) -> str:
        """The entry of `ignored_requests` for the requests that this code sends to this host."""
        return f"{self.method} {self.host} in {describe_sender(self.stack, self.operation).mark}"

    def note_broken_response(self) -> None:
        """Count the request as lost, because its client could not read the body of a success."""
        if self.has_succeeded:
            self.status = None

    def is_failover_of(self, earlier: SentRequest) -> bool:
        """Return whether the same code has sent this write to another host or query after a lost one."""
        if (
            self.path_hash is None
            or self.path_hash != earlier.path_hash
            or earlier.status not in _LOST_STATUSES
        ):
            return False
        return describe_sender(self.stack, "").line == describe_sender(earlier.stack, "").line

    @property
    def has_succeeded(self) -> bool:
        """Whether the response is a success, or the redirect with which a form reports one."""
        return self.status is not None and (self.status // 100 == 2 or self.status == 303)


def is_request_name(name: str) -> bool:
    """Return whether an entry of `SagaReport.beside` is a request's name, and not that of an activity or workflow."""
    return re.fullmatch(r"[A-Z-]+ \S* at .+", name) is not None


class Doubt(NamedTuple):
    """Some doubtful writes, and whether the main write is among them. It is stored as an array."""

    names: tuple[str, ...]
    patterns: tuple[str, ...]
    is_main: bool

    @property
    def remedy(self) -> str:
        """What to do about a request that only looks like a write."""
        return f"If a request leaves nothing to undo, list it in RescindPlugin(ignored_requests={[*self.patterns]})"


class _Exchange(NamedTuple):
    """The last copy of a request, and how many of its copies were lost."""

    request: SentRequest
    lost: int

    @property
    def is_open(self) -> bool:
        """Whether nothing shows if the request took effect."""
        is_replayed = self.request.has_key and self.request.status in _REPLAYED_STATUSES
        return self.lost > 0 and not (self.request.has_succeeded or is_replayed)

    @property
    def may_be_doubled(self) -> bool:
        is_repeatable = self.request.has_key or self.request.method in ("PUT", "DELETE")
        return self.lost + self.request.has_succeeded > 1 and not is_repeatable


class RequestLog:
    """The latest requests of one call. Its tasks and threads share it.

    Args:
        ignored: The option `ignored_requests`.
        key: The step's idempotency key.
    """

    def __init__(self, ignored: Sequence[str] = (), key: str = "") -> None:
        self.ignored = ignored
        self.is_closed = False
        self._key = key
        self._requests = deque[SentRequest](maxlen=_MAX_REQUESTS)

    def close(self) -> None:
        """Note no further request, because the call has ended."""
        self.is_closed = True

    def add_http(self, method: str, target: str, headers: Mapping[str, str], body: Buffer) -> SentRequest:
        """Note a request. The names of its headers are in lower case."""
        text = cut_middle(body).decode("latin-1")
        host = headers.get("host", "")
        target = target.removeprefix(f"http://{host}")  # a proxy gets the whole URL
        path = target.partition("?")[0]
        meaning = read_meaning(method, target, headers, text)
        request = SentRequest(
            method=method,
            host=host,
            operation=meaning.operation,
            target_hash=hash((method, host, target, meaning.operation, meaning.is_write)),
            path_hash=hash((method, path, meaning.operation)) if meaning.is_write else None,
            is_write=meaning.is_write,
            has_key=meaning.is_deduplicated,
            names_step=meaning.is_write and self._is_key_in(target, text, *headers.values()),
            stack=capture_stack() if meaning.is_write else (),
        )
        self._keep(request, f"{path} {meaning.operation}".rstrip())
        return request

    def add_redis(self, host: str, chunks: Sequence[Buffer]) -> SentRequest | None:
        """Note a command or a pipeline, if a repeat would double it."""
        command = find_doubling_command(chunks)
        if command is None:
            return None
        text = b"".join(map(cut_middle, chunks)).decode("latin-1")
        request = SentRequest(
            method=command,
            host=host,
            target_hash=hash(text),
            is_write=True,
            is_http=False,
            names_step=self._is_key_in(text),
            stack=capture_stack(),
        )
        self._keep(request, "")
        return request

    def _is_key_in(self, *texts: str) -> bool:
        return bool(self._key) and any(self._key in text for text in texts)

    def _keep(self, request: SentRequest, path: str) -> None:
        if self.ignored:
            endpoint = f"{request.method} {request.host}{path}"
            if any(fnmatchcase(endpoint, pattern) for pattern in self.ignored):
                return
            if request.is_write and request.pattern in self.ignored:
                return
        self._requests.append(request)

    def find_lost_write(self) -> Doubt | None:
        """Return the main write, if the call has ended with it and its outcome is open."""
        lost = self._describe(each.request for each in self._list_http_exchanges()[-1:] if each.is_open)
        return lost if lost and lost.is_main else None

    def find_resent_write(self) -> Doubt | None:
        """Return the writes that may have taken effect twice, because they were lost and sent again."""
        return self._describe(each.request for each in self._list_exchanges() if each.may_be_doubled)

    def find_earlier_write(self, statuses: Collection[int], *, is_unsent: bool) -> Doubt | None:
        """Return the writes that an error does not answer.

        An error with these `statuses` answers the last request that got one. Any other answers the last 4xx, or else
        the last request, as a decline inside a 200 does. `is_unsent` means that its request was never sent.
        """
        exchanges = self._list_http_exchanges()
        answers = [each.request.status or 0 for each in exchanges]
        matching = [index for index, status in enumerate(answers) if status in statuses]
        refused = [index for index, status in enumerate(answers) if status // 100 == 4]
        answered = len(exchanges) if is_unsent else (matching or refused or [len(exchanges) - 1])[-1]
        return self._describe(
            each.request
            for index, each in enumerate(exchanges[: answered + 1])
            if each.is_open or (each.request.has_succeeded and index < answered)
        )

    def _describe(self, requests: Iterable[SentRequest]) -> Doubt | None:
        writes = [each for each in requests if each.is_write]
        if not writes:
            return None
        # A counter in Redis, such as a metric, does not keep an HTTP request from being the only write.
        has_command = not all(each.is_http for each in writes)
        sent = (each.request for each in self._list_exchanges())
        targets = {each.target_hash for each in sent if each.is_write and (each.is_http or has_command)}
        named = [*{each.pattern: each for each in writes}.values()][:_MAX_NAMED_REQUESTS]
        return Doubt(
            names=tuple(dict.fromkeys(each.name for each in named)),
            patterns=tuple(each.pattern for each in named),
            is_main=len(targets) == 1 or any(each.names_step for each in writes),
        )

    def _list_http_exchanges(self) -> list[_Exchange]:
        return [each for each in self._list_exchanges() if each.request.is_http]

    def _list_exchanges(self) -> list[_Exchange]:
        """Join each unsuccessful request with the next one to its target. Their bodies may differ, as by a nonce."""
        exchanges = dict[SentRequest, _Exchange]()
        unfinished = dict[int, SentRequest]()
        for request in [*self._requests]:  # another thread may still add one
            lost = int(request.status in _LOST_STATUSES)
            earlier = unfinished.get(request.target_hash) or next(
                filter(request.is_failover_of, unfinished.values()), None
            )
            if earlier:
                del unfinished[earlier.target_hash]
                lost += exchanges.pop(earlier).lost + (earlier.status == 500)
            if not request.has_succeeded:
                unfinished[request.target_hash] = request
            exchanges[request] = _Exchange(request, lost)
        return [*exchanges.values()]


NO_REQUESTS = RequestLog()
"""The log of a call that was not made."""
