"""Webhook tool."""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.webhook.post import POST_EVENT, PostedEvent, PostEvent, post_event

__all__ = ["POST_EVENT", "PostEvent", "PostedEvent", "post_event"]
