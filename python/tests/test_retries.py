"""What a call reports when its retries do not help."""

import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
import pytest

import granary_client as granary


def test_a_timeout_of_a_retry_names_the_refusal_before() -> None:
    has_refused, has_ended = threading.Event(), threading.Event()

    def respond(_: bytes, context: Any) -> None:
        if has_refused.is_set():
            has_ended.wait(60)
        has_refused.set()
        context.abort(grpc.StatusCode.UNAVAILABLE, "the view is not ready")

    class Handler(grpc.GenericRpcHandler):
        def service(self, handler_call_details: Any) -> Any:
            return grpc.unary_unary_rpc_method_handler(respond)

    server = grpc.server(ThreadPoolExecutor(2), [Handler()])
    port = server.add_insecure_port("127.0.0.1:0")
    server.start()
    try:
        with pytest.raises(granary.DeadlineExceeded, match="after this refusal: the view is not ready"):
            granary.connect(f"http://127.0.0.1:{port}", timeout=3).feature_group("users").get(["a"]).dicts()
    finally:
        has_ended.set()
        server.stop(None).wait()
