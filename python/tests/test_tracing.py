"""The active OpenTelemetry span reaches the server, whose slow log names the trace."""

import asyncio
import re
from pathlib import Path

import pandas as pd
from conftest import wait_until
from opentelemetry import trace

import granary_client as granary


def test_calls_of_threads_and_of_asyncio_carry_the_active_span(tmp_path: Path) -> None:
    def in_trace(trace_id: int):
        return trace.use_span(trace.NonRecordingSpan(trace.SpanContext(trace_id, 7, is_remote=False)))

    def logged() -> set[tuple[str, str]]:
        return set(re.findall(r'operation=(\S+) .*trace_id="0*(\w+)"', (tmp_path / "dev.log").read_text()))

    async def get_async() -> None:
        async with granary.AsyncStore(store.endpoint) as connected:
            await (await connected.feature_group("users")).get("1")

    with granary.dev(tmp_path, settings={"log.slow_request": "1ns", "log.slow_query": "1ns"}) as store:
        types = {"id": "String", "at": "Fractional"}
        users = store.create_feature_group("users", types, record_identifier="id", event_time="at")
        with in_trace(1):
            users.put(pd.DataFrame({"id": map(str, range(2_000)), "at": 1.0}))
        with in_trace(2):
            asyncio.run(get_async())
        with in_trace(3):
            store.sql("SELECT 1")
        wait_until(lambda: ("query/sql", "3") in logged(), "the query is logged")
        assert {("grpc/PutRecords", "1"), ("grpc/GetFeatures", "2")} <= logged()
        assert "grpc/CreateFeatureGroup" not in dict(logged())
