"""TLS configuration for httpx."""

import ssl
from functools import cache

import httpx


def get_httpx_verify_option(url: str) -> ssl.SSLContext | bool:
    """Return httpx's `verify` argument. The context is cached because loading it takes longer than a request."""
    return False if url.startswith("http:") else _get_ssl_context()


@cache
def _get_ssl_context() -> ssl.SSLContext:
    return httpx.create_ssl_context()
