"""TLS on every port: rotation under load, bad files, silent clients, and the move of a running cluster to it."""

import concurrent.futures
import contextlib
import json
import secrets
import select
import signal
import socket
import socketserver
import ssl
import threading

import pytest

from secured import (DAY, PEER_NAME, TIME, USAGES, Authority, Certificate, Cluster, Identity, create_people, granary,
                     person)
from servers import wait_until

EXPIRY = 'granary_tls_certificate_expiry_days{file="certificate"}'
WORKLOAD = "spiffe://example.org/model"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("tls")) as cluster:
        cluster.start(cluster.authentication | cluster.tls).permit_all()
        cluster.ports = {port for process in cluster.processes for port in (process.port, process.probes)}
        create_people(cluster.router.client(cluster.admin), "users")
        # For the last test, so that it need not wait.
        cluster.idle = cluster.enter_context(contextlib.closing(cluster.router.client(Identity()).connect()))
        cluster.idle.connect()
        yield cluster


class Load:
    """Puts records over one connection, and reads each back over a new one. A single error fails the test."""

    def __init__(self, client):
        self.client, self.count, self.is_stopped = client, 0, False

    def __enter__(self):
        self.running = concurrent.futures.ThreadPoolExecutor(1).submit(self.run)
        self.advance()
        return self

    def __exit__(self, *_):
        self.is_stopped = True
        self.running.result(120)

    def run(self):
        while not self.is_stopped:
            client, city = self.client, secrets.token_hex(8)
            client.call("PutRecord", **person("users", id=1_000 + self.count, city=city))
            status, text = client.http("GET", f"/FeatureGroup/users?RecordIdentifierValueAsString={1_000 + self.count}")
            assert status == 200 and city in text, text
            self.count += 1

    def advance(self, client=None):
        """Waits for ten more records, optionally from another client."""
        self.client, goal = client or self.client, self.count + 10
        wait_until(lambda: self.running.result() if self.running.done() else self.count > goal, 90, "the load goes on")


def install(cluster, certificate, *authorities):
    """Changes the files, and waits until every process uses them."""
    def reloads():
        return [process.log.read_text().count("TLS certificates were reloaded") for process in cluster.processes]

    before, cluster.certificate = reloads(), certificate
    cluster.install(certificate, "".join(authority.pem for authority in authorities))
    wait_until(lambda: all(new > old for new, old in zip(reloads(), before)), 30, "the files are reloaded")


def presented(port):
    return ssl.get_server_certificate(("127.0.0.1", port), timeout=30)


def history(query, sql):
    assert query.call("WaitForOffline", timeout_ms=50_000)["caught_up"]
    return query.granary("sql", sql, "--output", "json")


def test_keys_certificates_and_roots_are_rotated_under_load(cluster):
    old, new, first_key = cluster.authority, Authority(cluster.directory), cluster.add_key("loader")
    cluster.roots.write_text(old.pem + new.pem)
    with Load(cluster.router.client(first_key)) as load:
        load.advance(cluster.router.client(cluster.add_key("loader")))
        cluster.remove_key(first_key)
        renewed, moved = old.issue(PEER_NAME), new.issue(PEER_NAME)
        for certificate, *authorities in [(renewed, old), (renewed, old, new), (moved, old, new), (moved, new)]:
            install(cluster, certificate, *authorities)
            cluster.authority = authorities[-1]
            assert {presented(port) for port in cluster.ports} == {certificate.file.read_text()}
            load.advance()
    rows = history(cluster.query.client(cluster.admin), "SELECT count(*) AS n FROM users WHERE id >= 1000")
    assert json.loads(rows) == {"n": load.count}


def test_a_removed_root_closes_the_connections_that_it_vouched_for(cluster):
    kept, removed = cluster.authority, Authority(cluster.directory)
    install(cluster, cluster.certificate, kept, removed)
    clients = [cluster.router.client(Identity(certificate=authority.issue(WORKLOAD))) for authority in (kept, removed)]
    peer = cluster.nodes[0].client(Identity(certificate=removed.issue(PEER_NAME)))
    with contextlib.closing(clients[0].connect()) as staying, contextlib.closing(clients[1].connect()) as leaving:
        for client, connection in zip(clients, (staying, leaving)):
            assert client.http("GET", "/metrics", connection=connection)[0] == 200
        assert peer.status("Status") == "OK"
        session = leaving.sock.session
        install(cluster, cluster.certificate, kept)
        assert clients[0].http("GET", "/metrics", connection=staying)[0] == 200
        assert peer.status("Status") == "UNAVAILABLE"
        with pytest.raises(OSError):
            clients[1].http("GET", "/metrics", connection=leaving)
    with contextlib.closing(clients[1].connect()) as resumed, pytest.raises(OSError):
        tcp = socket.create_connection(("127.0.0.1", cluster.router.port), 30)
        resumed.sock = clients[1].context.wrap_socket(tcp, server_hostname="127.0.0.1", session=session)
        clients[1].http("GET", "/metrics", connection=resumed)


def test_a_client_certificate_expires_on_an_open_connection(cluster):
    client = cluster.router.client(Identity(certificate=cluster.authority.issue(WORKLOAD, seconds=4)))
    assert client.status("WhoAmI") == "OK"
    wait_until(lambda: client.status("ListFeatureGroups") != "OK", 15, "the certificate expires")


def test_bad_files_are_refused_and_the_previous_ones_stay(cluster):
    good, roots, issue, router = cluster.certificate, cluster.authority.pem, cluster.authority.issue, cluster.router
    for what, files in {
        "another key": (Certificate(issue(PEER_NAME).file, good.key_file), roots),
        "no key": (Certificate(good.file, cluster.directory / "missing"), roots),
        "no certificate": (Certificate(cluster.issuers, good.key_file), roots),
        "expired": (issue(PEER_NAME, seconds=-DAY), roots),
        "no peer name": (issue("example.org"), roots),
        "only for servers": (issue(PEER_NAME, usages=USAGES[:1]), roots),
        "another root": (good, Authority(cluster.directory).pem),
        "half a root": (good, roots[:200]),
    }.items():
        cluster.install(*files)
        wait_until(lambda: router.metric("granary_tls_reload_failed") == 1, 30, what)
        assert presented(router.port) == good.file.read_text(), what
        router.client(cluster.admin).call("PutRecord", **person("users"))
        assert "tls: " in granary("router", "--config", router.config, code=2)
        cluster.install(good, roots)
        wait_until(lambda: router.metric("granary_tls_reload_failed") == 0, 30, "the good files are back")
    assert "cannot reload the TLS certificates" in router.log.read_text()


def test_every_process_reports_the_days_until_expiry(cluster):
    install(cluster, cluster.authority.issue(PEER_NAME, seconds=3 * DAY), cluster.authority)
    for process in cluster.processes:
        wait_until(lambda: 2.9 < process.metric(EXPIRY) <= 3, 30, "the metric follows the file")
        assert 364 < process.metric(EXPIRY.replace('"certificate"', '"ca"')) <= 365


def test_the_status_names_a_process_whose_certificate_has_expired(cluster):
    router = cluster.add("router")
    own = cluster.authority.issue(PEER_NAME, seconds=15)
    router.settings |= {"tls.certificate": own.file, "tls.key": own.key_file}
    router.start()
    status = lambda: cluster.router.client(cluster.admin).granary("status", "--seeds", cluster.nodes[0].address, code=None)
    wait_until(lambda: "its TLS certificate has expired" in status(), 60, "the problem", pause=2)
    renewed = cluster.authority.issue(PEER_NAME)
    renewed.file.replace(own.file)
    renewed.key_file.replace(own.key_file)
    wait_until(lambda: "PROBLEM" not in status(), 60, "the end of the problem", pause=1)
    router.kill()


def test_no_port_serves_plain_text(cluster):
    for client in [cluster.client(port, cluster.admin) for port in cluster.ports]:
        assert client.http("GET", "/livez") == (400, "this port needs TLS: use https://\n")
        assert client.status("Status") == "UNAVAILABLE"


def test_silent_clients_stop_nobody_and_are_dropped(cluster):
    with contextlib.ExitStack() as stack:
        def connect(port):
            return stack.enter_context(socket.create_connection(("127.0.0.1", port), 30))

        # More than the handshakes that a port makes at a time.
        crowd = [connect(cluster.router.port) for _ in range(520)]
        silent = [connect(port) for port in cluster.ports for _ in range(2)]
        for connection in silent[::2]:
            connection.sendall(b"\x16")
        assert all(presented(port) for port in cluster.ports)
        cluster.router.client(cluster.admin).call("PutRecord", **person("users"))
        closed = select.poll()
        for connection in silent:
            closed.register(connection, select.POLLIN)
        assert not closed.poll(0), "the others were served only after these had timed out"
        for connection in crowd + silent:
            assert connection.recv(1) == b""


def test_the_command_line_works_over_tls(cluster):
    admin, seeds = cluster.router.client(cluster.admin), ["--seeds", ",".join(cluster.settings["cluster.seeds"])]
    address = f"127.0.0.1:{cluster.nodes[2].port}"
    for command in (["status"], ["cluster", "nodes"]):
        assert address in admin.granary(*command, *seeds)
        assert address in granary(*command, "--config", cluster.nodes[0].config)
        assert "no access key" in cluster.router.client(Identity()).granary(*command, *seeds, code=6)
    guest = cluster.router.client(cluster.issuer.identity("guest"))
    assert "ChangeCluster" in guest.granary("cluster", "pause", *seeds, code=6)
    admin.granary("cluster", "resume", *seeds)
    row = json.dumps({"id": 2, "at": TIME, "city": "Porto"})
    guest.granary("ingest", "-", "--group", "users", text=row)
    assert "Porto" in admin.outcome("GetRecord", feature_group="users", record_identifier="2")[1]


def test_ingest_without_credentials_is_not_permitted(cluster):
    row = json.dumps({"id": 3, "at": TIME})
    cluster.router.client(Identity()).granary("ingest", "-", "--group", "users", text=row, code=6)


def test_the_command_line_verifies_the_server(cluster, tmp_path):
    (tmp_path / "foreign").write_text(Authority(tmp_path).pem)
    for host, roots in [("127.0.0.1", tmp_path / "foreign"), ("localhost", cluster.roots)]:
        arguments = ["access", "whoami", "--endpoint", f"https://{host}:{cluster.router.port}", "--timeout", "5s"]
        variables = cluster.admin.environment() | {"GRANARY_CA_FILE": roots}
        assert "certificate" in granary(*arguments, code=6, environment=variables)


class Tap(socketserver.ThreadingTCPServer):
    """A proxy in front of a port that records each direction of each connection."""

    daemon_threads, request_queue_size = True, 128

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), None)
        self.target, self.port, self.streams = target, self.server_address[1], []
        threading.Thread(target=self.serve_forever, args=[0.1], daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def finish_request(self, client, _):
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self.target)) as server:
            back = threading.Thread(target=self.copy, args=[server, client], daemon=True)
            back.start()
            self.copy(client, server)
            back.join()

    def copy(self, source, sink):
        self.streams.append(stream := bytearray())
        with contextlib.suppress(OSError):
            sink.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(65_536):
                stream += data
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)


def capture(cluster, taps, identity):
    """Sends a new value through all roles. Returns the value, and the streams of each tap that grew meanwhile."""
    value, before = secrets.token_urlsafe(12), {id(it): len(it) for tap in taps.values() for it in tap.streams}
    router, query = (process.client(identity, taps[process].port) for process in (cluster.router, cluster.query))
    router.call("PutRecord", **person("users", city=value))
    assert value in router.outcome("GetRecord", feature_group="users", record_identifier="1")[1]
    assert value in history(query, "SELECT city FROM users WHERE id = 1")
    return value.encode(), [[it for it in tap.streams if len(it) > before.get(id(it), 0)] for tap in taps.values()]


def roll(cluster, load, client_of, *flags):
    """Restarts one process after the other. The load leaves a router before it stops, as behind a load balancer."""
    for process in cluster.processes:
        if process.role == "node":
            probes = process.client(cluster.admin, process.probes)
            wait_until(lambda: probes.http("GET", "/can-stop")[0] == 200, 90, "the node can stop")
        load.advance(client_of(next(router for router in cluster.routers if router is not process)))
        assert process.stop(signal.SIGTERM) == 0
        process.start(*flags)
    load.advance()


def test_a_running_cluster_moves_to_tls_and_then_shows_no_value_on_the_wire(tmp_path):
    # In this order an old router meets new nodes, and a new router old ones.
    with Cluster(tmp_path, ["router", "compactor", "node", "node", "node", "router", "query"]) as cluster:
        taps = {it: cluster.enter_context(Tap(it.port)) for it in [*cluster.nodes, cluster.router, cluster.query]}
        for node in cluster.nodes:
            node.settings["node.advertise"] = f"127.0.0.1:{taps[node].port}"
        cluster.start({"cluster.seeds": [node.settings["node.advertise"] for node in cluster.nodes]})
        create_people(cluster.router.client(Identity()), "users")
        value, captured = capture(cluster, taps, Identity())
        wait_until(lambda: all(any(value in it for it in streams) for streams in captured), 30, "each tap sees it")

        secure = cluster.settings | cluster.authentication | cluster.tls
        with Load(cluster.router.client(Identity())) as load:
            cluster.settings = secure | {"tls.mode": "permissive", "auth.allow_anonymous": True}
            roll(cluster, load, lambda router: cluster.client(router.port, Identity()), "--insecure")
            load.advance(cluster.router.client(cluster.admin))
            counters = ['granary_tls_connections_total{result="plain"}', "granary_auth_anonymous_requests_total"]
            counts = [cluster.router.metric(counter) for counter in counters]
            load.advance()
            assert all(counts) and counts == [cluster.router.metric(counter) for counter in counters]
            cluster.settings = secure
            roll(cluster, load, lambda router: router.client(cluster.admin))

        value, captured = capture(cluster, taps, cluster.admin)
        for streams in captured:
            # Compression could hide the value too, so each stream must begin with a handshake.
            assert streams and all(it.startswith(b"\x16\x03") and value not in it for it in streams)
        assert cluster.router.client(Identity()).status("WhoAmI") == "UNAUTHENTICATED"
        # The processes have sent this key in plain text during the move.
        assert cluster.router.client(cluster.peer_key).status("WhoAmI") == "UNAUTHENTICATED"


def test_a_connection_without_a_request_is_closed(cluster):
    assert cluster.idle.sock.recv(1) == b""
