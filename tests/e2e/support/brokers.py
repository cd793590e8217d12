"""What stands in for Kafka: a broker, librdkafka's mock cluster, a gateway with TLS and SASL, and a schema registry.

If GRANARY_BROKERS has the address of a broker, `Broker` uses that broker instead of noida-db.
"""

import base64
import contextlib
import ctypes
import hashlib
import hmac
import http.server
import json
import os
import pathlib
import secrets
import socket
import socketserver
import ssl
import struct
import subprocess
import threading

import confluent_kafka
import noida_db
from confluent_kafka.admin import AdminClient, NewTopic

from servers import free_ports, wait_until


def write_connections(path, **connections):
    """Replaces the file in one step. Each connection is a dictionary, whose keys may have dots."""
    lines = [f"{name}.{key} = {json.dumps(it, default=str)}\n" for name, keys in connections.items() for key, it in keys.items()]
    path.with_suffix(".new").write_text("".join(lines))
    return path.with_suffix(".new").replace(path)


class Topics(contextlib.ExitStack):
    """The producer's side of the brokers at `address`."""

    def producer(self, **settings):
        return confluent_kafka.Producer({"bootstrap.servers": self.address, "log_level": 0} | settings)

    def send(self, topic, values, producer=None, **options):
        """Sends dictionaries as JSON, and bytes or None as they are. Returns partition and offset of each value."""
        producer, reports = self.producer() if producer is None else producer, {}
        for index, value in enumerate(values):
            report = lambda error, it, index=index: reports.update({index: error or (it.partition(), it.offset())})
            producer.produce(topic, json.dumps(value) if isinstance(value, dict) else value, on_delivery=report, **options)
        assert producer.flush(120) == 0 and all(isinstance(it, tuple) for it in reports.values()), reports
        return [reports[index] for index in range(len(reports))]


class Broker(Topics):
    """Has transactions and the administration of topics. noida-db has no ids of topics."""

    def __init__(self, directory, is_own=False):
        """With `is_own`, GRANARY_BROKERS is ignored."""
        super().__init__()
        self.address = not is_own and os.environ.get("GRANARY_BROKERS") or self.start(directory)
        self.admin = AdminClient({"bootstrap.servers": self.address, "log_level": 0})
        self.admin.list_topics(timeout=60)

    def start(self, directory):
        directory.mkdir(exist_ok=True)
        # The command of the package is a launcher, whose child would outlive it.
        port, program = free_ports(1), pathlib.Path(noida_db.__file__).with_name("noida-db")
        command = [program, "start", "--only", "kafka", "--kafka-port", str(port), "--data-dir", directory / "broker"]
        with open(directory / "broker.log", "ab") as log:
            process = self.enter_context(subprocess.Popen(command, stdout=log, stderr=log))
        self.callback(process.kill)
        return f"127.0.0.1:{port}"

    def create_topic(self, partitions=1, name=None):
        name = name or f"granary-test-{secrets.token_hex(6)}"
        self.admin.create_topics([NewTopic(name, partitions, 1)])[name].result()
        return name

    def delete_topic(self, name):
        self.admin.delete_topics([name])[name].result()
        wait_until(lambda: name not in self.admin.list_topics(timeout=30).topics, 30, "the topic is gone")


class MockCluster(Topics):
    """Three brokers in this process, which fail on request. It delivers aborted messages, and keeps 5 MB of a partition."""

    BROKERS = 1, 2, 3

    def __init__(self):
        super().__init__()
        self.library = ctypes.CDLL(str(next(pathlib.Path(confluent_kafka.__file__).parents[1].glob("confluent_kafka.libs/librdkafka*"))))
        self.library.rd_kafka_new.restype = self.library.rd_kafka_mock_cluster_new.restype = ctypes.c_void_p
        self.library.rd_kafka_mock_cluster_bootstraps.restype = ctypes.c_char_p
        client = ctypes.c_void_p(self.library.rd_kafka_new(0, None, ctypes.create_string_buffer(512), 512))
        self.cluster = ctypes.c_void_p(self.library.rd_kafka_mock_cluster_new(client, len(self.BROKERS)))
        self.callback(self.library.rd_kafka_destroy, client)
        self.callback(self.library.rd_kafka_mock_cluster_destroy, self.cluster)
        self.address = self.library.rd_kafka_mock_cluster_bootstraps(self.cluster).decode()

    def call(self, function, *arguments):
        assert getattr(self.library, f"rd_kafka_mock_{function}")(self.cluster, *arguments) == 0

    def create_topic(self, partitions=1, name="topic"):
        self.call("topic_create", name.encode(), partitions, len(self.BROKERS))
        return name


class Serving(socketserver.ThreadingMixIn):
    """A server on a thread, with TLS if it has a certificate. With roots, it demands a certificate of the client."""

    daemon_threads, block_on_close = True, False

    def serve(self, certificate=None, roots=None):
        self.context, self.port = None, self.server_address[1]
        if certificate:
            self.context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=roots)
            self.context.load_cert_chain(certificate.file, certificate.key_file)
            self.context.verify_mode = ssl.CERT_REQUIRED if roots else ssl.CERT_NONE
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()

    def finish_request(self, request, address):
        with contextlib.suppress(OSError, EOFError):
            with self.context.wrap_socket(request, server_side=True) if self.context else request as request:
                super().finish_request(request, address)

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


def read_frame(file):
    if len(length := file.read(4)) < 4:
        raise EOFError
    return file.read(int.from_bytes(length, "big"))


def frame(body):
    return len(body).to_bytes(4, "big") + body


class Gateway(Serving, socketserver.TCPServer):
    """In front of one broker on 127.0.0.1. With a password, it passes on no request before the client has logged in by SASL.

    It replaces the broker's address in responses, so its `host` must have nine characters too. Fetches and requests for offsets
    wait while their event in `passes` is cleared. After `lead_to`, open connections lead to the other broker too.
    """

    FETCH, LIST_OFFSETS, API_VERSIONS, SASL_HANDSHAKE, SASL_AUTHENTICATE, AUTHENTICATION_FAILED = 1, 2, 18, 17, 36, 58

    class Handler(socketserver.StreamRequestHandler):
        def handle(self):
            gateway, brokers = self.server, {}
            with contextlib.ExitStack() as connections:
                self.login, self.is_known = None, not gateway.password
                while request := read_frame(self.rfile):
                    key = int.from_bytes(request[:2], "big")
                    if key in (gateway.SASL_HANDSHAKE, gateway.SASL_AUTHENTICATE):
                        self.wfile.write(frame(request[4:8] + self.authenticate(key, request)))
                    elif self.is_known or key == gateway.API_VERSIONS:
                        if key in gateway.passes:
                            gateway.passes[key].wait()
                        if (broker_port := gateway.broker_port) not in brokers:
                            broker = connections.enter_context(socket.create_connection(("127.0.0.1", broker_port)))
                            brokers[broker_port] = broker, connections.enter_context(broker.makefile("rb"))
                        broker, responses = brokers[broker_port]
                        broker.sendall(frame(request))
                        addresses = (host.encode() + port.to_bytes(4, "big") for host, port in (broker.getpeername(), gateway.server_address))
                        self.wfile.write(frame(read_frame(responses).replace(*addresses)))
                    else:
                        return

        def authenticate(self, key, request):
            """Version 1 of both requests."""
            body = request[10 + int.from_bytes(request[8:10], "big"):]
            if key == Gateway.SASL_HANDSHAKE:
                mechanism = body[2:].decode()
                self.login = self.plain() if mechanism == "PLAIN" else self.scram("sha" + mechanism[-3:])
                next(self.login)
                return struct.pack(">hi", 0, 1) + body
            reply = self.login.send(body[4:].decode())
            status = struct.pack(">hh", Gateway.AUTHENTICATION_FAILED, 14) + b"wrong password" if reply is None else b"\0\0\xff\xff"
            return status + frame((reply or "").encode()) + bytes(8)

        def plain(self):
            self.is_known = (yield).split("\0")[1:] == ["granary", self.server.password]
            yield "" if self.is_known else None

        def scram(self, digest):
            """RFC 5802."""
            sign, encode = lambda key, text: hmac.digest(key, text.encode(), digest), lambda data: base64.b64encode(data).decode()
            client_first, salt = (yield).removeprefix("n,,"), secrets.token_bytes(16)
            server_first = f"r={client_first.split(',r=')[1]}{secrets.token_hex(8)},s={encode(salt)},i=4096"
            client_final, proof = (yield server_first).split(",p=")
            salted = hashlib.pbkdf2_hmac(digest, self.server.password.encode(), salt, 4_096)
            message, key = f"{client_first},{server_first},{client_final}", sign(salted, "Client Key")
            expected = bytes(a ^ b for a, b in zip(key, sign(hashlib.new(digest, key).digest(), message)))
            self.is_known = client_first.startswith("n=granary,") and proof == encode(expected)
            yield f"v={encode(sign(sign(salted, 'Server Key'), message))}" if self.is_known else None

    def __init__(self, broker, password=None, host="127.0.0.1", **tls):
        super().__init__((host, 0), self.Handler)
        self.lead_to(broker)
        self.password = password
        self.passes = {key: threading.Event() for key in (self.FETCH, self.LIST_OFFSETS)}
        for event in self.passes.values():
            event.set()
        self.serve(**tls)
        self.address = f"{host}:{self.port}"

    def lead_to(self, broker):
        self.broker_port = int(broker.address.rsplit(":", 1)[1])


class Registry(Serving, http.server.HTTPServer):
    """The part of Confluent's REST API that a consumer needs. Each schema is also version 1 of the subject with its number."""

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            registry, parts = self.server, self.path.split("/")
            if registry.is_away or self.headers["authorization"] != "Basic " + base64.b64encode(b"granary:secret").decode():
                return self.send_error(503 if registry.is_away else 401)
            found = registry.schemas.get(int(parts[2 if parts[1] == "subjects" else 3]))
            body = json.dumps(found or {"error_code": 40_403, "message": "Schema not found"}).encode()
            self.send_response(200 if found else 404)
            self.send_header("content-length", len(body))
            self.end_headers()
            self.wfile.write(body)

        def log_message(self, *_):
            pass

    def __init__(self, certificate):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.schemas, self.is_away = {}, False
        self.serve(certificate)
        self.url = f"https://127.0.0.1:{self.port}"

    def add(self, schema, references=()):
        """Returns the id. `references` are the ids of other schemas."""
        references = [{"name": "", "subject": str(it), "version": 1} for it in references]
        self.schemas[len(self.schemas) + 1] = {"schema": json.dumps(schema), "references": references}
        return len(self.schemas)
