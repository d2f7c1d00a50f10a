"""Irreversible tool that posts an event to a webhook."""

from datetime import timedelta
from typing import Annotated

from pydantic import Field, JsonValue
from temporalio import activity

from rescind import Call, Repeat, Request, Result, Risk, Tool
from rescind.evidence.http import proves
from rescind.tools._settings import WebhookAlias, settings
from rescind.tools.webhook._client import Webhook, identify_webhook_host


class PostEvent(Request):
    """Post an event to a webhook. It is for programs, and not for a message that people read.

    Attributes:
        webhook: Alias of a webhook configured on the worker.
        event: Event name, such as `order.shipped`.
        data: Event payload.
    """

    webhook: WebhookAlias
    event: Annotated[
        str, Field(pattern=r"^[a-z][a-z0-9_]*(\.[a-z0-9_]+)*$", max_length=100, examples=["order.shipped"])
    ]
    data: dict[str, JsonValue] = Field(default_factory=dict)


class PostedEvent(Result):
    """An event accepted by the receiver, with the HTTP response status."""

    webhook: str
    status: int


@activity.defn
async def post_event(call: Call[PostEvent]) -> PostedEvent:
    """Post the event once, with the call key as its ID. Any 2xx response counts as success."""
    request = call.request
    hook = Webhook(
        url=settings().webhook(request.webhook),
        display_name=f"the webhook {request.webhook!r}",
        setting="RESCIND_WEBHOOKS",
        recovery_hint="check whether the receiver has this event ID before resending it",
    )
    body: dict[str, JsonValue] = {"id": call.key, "event": request.event, "data": request.data}
    status = await hook.post(body, {"Idempotency-Key": call.key}, lambda status, _: 200 <= status < 300)
    return PostedEvent(webhook=request.webhook, status=status)


async def _identify_receiver(request: PostEvent) -> str:
    return identify_webhook_host(settings().webhook(request.webhook))


POST_EVENT: Tool[PostEvent, PostedEvent] = Tool(
    name="webhook.post",
    description="Post an event to another system's webhook. This cannot be undone.",
    forward=post_event,
    system=_identify_receiver,
    risk=Risk.HIGH,
    repeat=Repeat.NEVER,  # the receiver may not deduplicate by ID
    timeout=timedelta(seconds=8),
    classify_error=proves,
)
