"""TLS configuration for httpx."""

import ssl
from functools import cache

import httpx


def get_httpx_verify_option(url: str, ca_file: str | None = None) -> ssl.SSLContext | bool:
    """Return httpx's `verify` argument. The context is cached because loading it takes longer than a request."""
    return False if url.startswith("http:") else _get_ssl_context(ca_file)


@cache
def _get_ssl_context(ca_file: str | None) -> ssl.SSLContext:
    return ssl.create_default_context(cafile=ca_file) if ca_file else httpx.create_ssl_context()
