"""The recipes of docs/webhooks.md, against an HTTP provider that sends webhooks to their web routes.

The webhooks come early, twice, late or never, while the worker is killed or the workflow is cancelled or terminated.
"""
