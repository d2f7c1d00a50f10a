"""The recipes of docs/webhooks.md, against an HTTP provider that sends webhooks to their web routes."""
