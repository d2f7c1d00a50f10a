"""Fake AWS: S3, ECS and EC2, served by a patched moto."""

from embedded.aws._server import Remembering, serve

__all__ = ["Remembering", "serve"]
