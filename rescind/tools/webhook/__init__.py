"""Webhook tool.

A posted event cannot be undone, so `webhook.post` needs approval. A step's system is a digest of the URL's host and
port; the path and the query may change.
"""

from rescind.tools._packages import guard_imports

with guard_imports(__name__):
    from rescind.tools.webhook._client import Webhook, identify_webhook_host
    from rescind.tools.webhook.post import POST_EVENT, PostedEvent, PostEvent, post_event

__all__ = ["POST_EVENT", "PostEvent", "PostedEvent", "Webhook", "identify_webhook_host", "post_event"]
