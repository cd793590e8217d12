"""Receivers of OTLP over gRPC."""

import concurrent.futures
import contextlib
import os
import shutil
import socket

import grpc
from servers import free_ports, wait_until
from terminal import Terminal


def serve(port, export, certificate=None):
    """Starts a server that calls `export` with the bytes and the headers of each message."""
    def handle(message, context):
        export(message, dict(context.invocation_metadata()))
        return b""

    methods = {"Export": grpc.unary_unary_rpc_method_handler(handle)}
    service = grpc.method_handlers_generic_handler("opentelemetry.proto.collector.trace.v1.TraceService", methods)
    server = grpc.server(concurrent.futures.ThreadPoolExecutor(2), [service])
    if certificate:
        pair = certificate.key_file.read_bytes(), certificate.file.read_bytes()
        server.add_secure_port(f"127.0.0.1:{port}", grpc.ssl_server_credentials([pair]))
    else:
        server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    return server


@contextlib.contextmanager
def otel_tui(port, token):
    """A build of the OpenTelemetry Collector that shows its traces on a terminal, and demands a bearer token."""
    def listens():
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    program = os.environ.get("OTEL_TUI_BIN") or shutil.which("otel-tui")
    assert program, "set OTEL_TUI_BIN=$(.ci/cached tools)/bin/otel-tui"
    command = [program, "--host=127.0.0.1", f"--grpc={port}", f"--http={free_ports(1)}", "--disable-internal-metrics"]
    with Terminal(command, {**os.environ, "AUTH_TOKEN": token}, width=240) as terminal:
        terminal.expect("Traces")
        wait_until(listens, 60, "the collector listens")
        yield terminal
