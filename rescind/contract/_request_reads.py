"""Records which fields of a request a tool reads. One that it has not read yet cannot have selected a record."""

from collections.abc import Generator
from contextlib import contextmanager

READS_BY_REQUEST: dict[int, set[str]] = {}
"""By `id`. A context variable would miss reads in the tool's own threads."""

ALL_FIELDS = "__dict__"
"""The attribute that dumping, copying, formatting or iterating a request reads."""


@contextmanager
def record_reads(request: object, attributes: set[str]) -> Generator[None]:
    """Add the names of the request's attributes that are read in the block to `attributes`."""
    READS_BY_REQUEST[id(request)] = attributes
    try:
        yield
    finally:
        del READS_BY_REQUEST[id(request)]
