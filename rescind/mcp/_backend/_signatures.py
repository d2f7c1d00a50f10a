"""Signs the messages that a client sends to the per-user backend.

Encryption authenticates only payloads. A signature also covers a message without arguments, the message's name and
its headers, and limits where and when the message can be replayed.
"""

import hmac
import json
import time
import uuid
from collections.abc import Mapping
from typing import Any, Literal, TypeAlias, get_args

from temporalio import client
from temporalio.api.common.v1 import Payload

MessageKind: TypeAlias = Literal["start", "signal", "update", "activity"]
Headers: TypeAlias = Mapping[str, Payload]

_HEADERS = {kind: f"rescind-signature-{kind}" for kind in get_args(MessageKind)}
"""Each kind has its own header, because a start and its signal share their headers."""

MAX_AGE_SECONDS = 60


class Signer:
    """Signs and verifies messages with a key derived from the user's keys."""

    def __init__(self, keys: str) -> None:
        self._key = hmac.digest(keys.strip().encode(), b"rescind/signature", "sha256")

    def sign(self, kind: MessageKind, fields: tuple[str, ...], headers: Headers) -> dict[str, Payload]:
        """Return the headers with a signature of the kind, the fields, the other headers and the current time."""
        now = str(int(time.time())).encode()
        data = now + b":" + self._compute_tag(kind, fields, headers, now)
        return {**headers, _HEADERS[kind]: Payload(metadata={"encoding": b"binary/plain"}, data=data)}

    def is_valid(
        self, kind: MessageKind, fields: tuple[str, ...], headers: Headers, *, received: int | None = None
    ) -> bool:
        """Return whether the signature matches and, if `received` is a Unix time, was made shortly before it."""
        signed, _, tag = headers.get(_HEADERS[kind], Payload()).data.partition(b":")
        if not hmac.compare_digest(tag, self._compute_tag(kind, fields, headers, signed)):
            return False
        return received is None or abs(received - int(signed)) <= MAX_AGE_SECONDS

    def _compute_tag(
        self, kind: MessageKind, fields: tuple[str, ...], headers: Headers, signed: bytes
    ) -> bytes:
        others = {
            name: [value.data.hex(), {key: item.hex() for key, item in value.metadata.items()}]
            for name, value in remove_signatures(headers).items()
        }
        message = json.dumps([kind, fields, others, signed.hex()], sort_keys=True)
        return hmac.digest(self._key, message.encode(), "sha256").hex().encode()


def remove_signatures(headers: Headers) -> dict[str, Payload]:
    """Return the headers that are not signatures."""
    return {name: value for name, value in headers.items() if name not in _HEADERS.values()}


class SigningOutboundInterceptor(client.OutboundInterceptor):
    """Signs a client's starts, signals and Updates. A query changes nothing, and its result is encrypted."""

    def __init__(self, next: client.OutboundInterceptor, signer: Signer) -> None:  # noqa: A002  (Temporal's own parameter name)
        super().__init__(next)
        self._sign = signer.sign

    async def start_workflow(self, input: client.StartWorkflowInput) -> client.WorkflowHandle[Any, Any]:  # noqa: A002  (likewise)
        """Sign the start, which has no previous or parent run, and its signal."""
        input.headers = self._sign("start", (input.id, input.workflow, ""), input.headers)
        if input.start_signal:
            input.headers = self._sign("signal", (input.id, input.start_signal), input.headers)
        return await super().start_workflow(input)

    async def signal_workflow(self, input: client.SignalWorkflowInput) -> None:  # noqa: A002  (likewise)
        """Sign the signal."""
        input.headers = self._sign("signal", (input.id, input.signal), input.headers)
        await super().signal_workflow(input)

    async def start_workflow_update(
        self,
        input: client.StartWorkflowUpdateInput,  # noqa: A002  (likewise)
    ) -> client.WorkflowUpdateHandle[Any]:
        """Sign the Update."""
        self._sign_update(input.id, input)
        return await super().start_workflow_update(input)

    async def start_update_with_start_workflow(
        self,
        input: client.StartWorkflowUpdateWithStartInput,  # noqa: A002  (likewise)
    ) -> client.WorkflowUpdateHandle[Any]:
        """Sign the start and the Update."""
        start = input.start_workflow_input
        start.headers = self._sign("start", (start.id, start.workflow, ""), start.headers)
        self._sign_update(start.id, input.update_workflow_input)
        return await super().start_update_with_start_workflow(input)

    def _sign_update(
        self,
        workflow_id: str,
        update: client.StartWorkflowUpdateInput | client.UpdateWithStartUpdateWorkflowInput,
    ) -> None:
        """Temporal runs an Update ID once per run, so signing the ID makes a replay harmless."""
        update.update_id = update.update_id or str(uuid.uuid4())
        update.headers = self._sign("update", (workflow_id, update.update, update.update_id), update.headers)
