"""OpenTelemetry spans for ledger calls, if the application uses OpenTelemetry."""

import sys
from collections.abc import Generator
from contextlib import contextmanager


@contextmanager
def trace_ledger_call(operation: str) -> Generator[None]:
    """Add a span to the current trace, if any. It has no parameters or error messages, which can hold payload data."""
    if "opentelemetry.trace" not in sys.modules:
        yield
        return
    from opentelemetry import trace  # noqa: PLC0415  (an optional dependency)

    if not trace.get_current_span().is_recording():  # background polls would each start a trace
        yield
        return
    span = trace.get_tracer("rescind").start_span(
        f"rescind.ledger.{operation}",
        kind=trace.SpanKind.CLIENT,
        attributes={"db.system.name": "postgresql", "db.stored_procedure.name": f"rescind.{operation}"},
    )
    try:
        yield
    except Exception as error:
        span.set_attribute("error.type", type(error).__name__)
        span.set_status(trace.StatusCode.ERROR)
        raise
    finally:
        span.end()
