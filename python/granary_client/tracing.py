"""Passes the active OpenTelemetry span on to Granary, whose spans then join the program's trace."""

from __future__ import annotations

import sys


def trace_headers() -> tuple[tuple[str, str], ...]:
    """The header `traceparent` of W3C Trace Context, if a span is active."""
    # A program that has not imported OpenTelemetry has no span, and should not pay for the import.
    current_span = getattr(sys.modules.get("opentelemetry.trace"), "get_current_span", None)
    if current_span is None or not (span := current_span().get_span_context()).is_valid:
        return ()
    return (("traceparent", f"00-{span.trace_id:032x}-{span.span_id:016x}-{span.trace_flags:02x}"),)
