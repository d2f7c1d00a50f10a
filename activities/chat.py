"""Irreversible tool that posts a message to a Slack-compatible webhook."""

import re
from collections.abc import Mapping
from datetime import timedelta
from typing import Annotated

from pydantic import Field, JsonValue
from temporalio import activity

from activities.settings import settings
from rescind import Call, Repeat, Request, Result, Risk, Tool, escape_control_characters
from rescind.evidence.http import proves
from rescind.tools import AliasFrom
from rescind.tools.webhook import Webhook, identify_webhook_host

LONGEST = 40_000
"""Maximum message length in characters. Slack truncates longer ones (docs.slack.dev, "Truncating content")."""

_TRUNCATED_ENTITY_PATTERN = re.compile(r"&[a-z]{0,3}$")


class Notify(Request):
    """Post a message to the chat webhook configured under the alias `webhook`. Markup in the text is interpreted."""

    webhook: Annotated[str, AliasFrom(lambda: settings().chat_webhooks)]
    text: str = Field(min_length=1, max_length=LONGEST)


class Notification(Result):
    """A message accepted by the chat service."""

    webhook: str


@activity.defn
async def notify(call: Call[Notify]) -> Notification:
    """Post the message once, without escaping markup."""
    await _post_to_chat(call.request.webhook, {"text": call.request.text})
    return Notification(webhook=call.request.webhook)


async def post_plain_text(webhook: str, text: str) -> None:
    """Post text with markup, links and mentions disabled, truncating it if necessary.

    Slack treats `<!channel>` as a mention in any message unless `&`, `<` and `>` are escaped (docs.slack.dev,
    "Formatting message text").
    """
    escaped = escape_control_characters(text).replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
    if len(escaped) > LONGEST:
        escaped = _TRUNCATED_ENTITY_PATTERN.sub("", escaped[:LONGEST])
    await _post_to_chat(webhook, {"text": escaped, "mrkdwn": False})


async def _post_to_chat(webhook: str, body: Mapping[str, JsonValue]) -> None:
    """Post once, without following redirects. Only status 200 with the body "ok" counts as success."""
    hook = Webhook(
        url=settings().chat_webhook(webhook),
        display_name=f"the chat webhook {webhook!r}",
        setting="RESCIND_CHAT_WEBHOOKS",
        recovery_hint="check the chat before resending it",
    )
    await hook.post(body, {}, lambda status, response: (status, response) == (200, "ok"))


async def _identify_chat(request: Notify) -> str:
    return identify_webhook_host(settings().chat_webhook(request.webhook))


NOTIFY: Tool[Notify, Notification] = Tool(
    name="chat.notify",
    description="Post a chat message. This cannot be undone.",
    forward=notify,  # has no compensation: a message cannot be unsent, so the step waits for approval
    lookup=None,  # a webhook cannot be read
    system=_identify_chat,
    risk=Risk.HIGH,
    repeat=Repeat.NEVER,
    timeout=timedelta(seconds=8),
    classify_error=proves,
)
