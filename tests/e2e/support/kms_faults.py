"""Fixtures for clusters whose S3 can refuse a KMS key, or all writes."""

import http.client
import http.server
import threading

import pytest

import secured
from object_stores import BUCKET, KEYS, Moto
from restores import CACHE, PEOPLE, Sites


class RefusingHandler(http.server.BaseHTTPRequestHandler):
    """Passes requests to moto, which accepts any key, unless they name the key `refused`, or read an object with the key `unreadable`."""

    def respond(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        status, headers, content = 400, [], b'{"__type": "KMS.DisabledException"}'
        is_write = self.command not in ("GET", "HEAD")
        if self.server.is_read_only if is_write else self.path.endswith(self.server.denied_suffix):
            status, content = 403, b"<Error><Code>AccessDenied</Code></Error>"
        elif self.server.refused not in (body.decode() if "X-Amz-Target" in self.headers else str(self.headers)):
            moto = http.client.HTTPConnection("127.0.0.1", self.server.moto_port)
            moto.request(self.command, self.path, body, dict(self.headers))
            response = moto.getresponse()
            if self.command != "GET" or response.getheader("x-amz-server-side-encryption-aws-kms-key-id") != self.server.unreadable:
                status, headers, content = response.status, response.getheaders(), response.read()
        self.send_response_only(status)
        for header in headers:
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(content)

    do_GET = do_PUT = do_POST = do_HEAD = do_DELETE = respond


@pytest.fixture
def proxy(store):
    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), RefusingHandler) as server:
        server.socket.listen(128)
        server.moto_port, server.refused, server.url = store.port, "nothing", f"http://127.0.0.1:{server.server_port}"
        server.unreadable, server.denied_suffix, server.is_read_only = "nothing", "nothing", False
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(scope="module")
def store(tmp_path_factory):
    store = Moto(tmp_path_factory.mktemp("store"))
    yield store
    store.kill()


@pytest.fixture
def new_site(store, proxy, tmp_path, monkeypatch, name):
    """Makes clusters of separate processes, whose warehouse is behind the proxy."""
    def new(label, nodes, settings=None):
        site = sites(label, nodes=nodes, shards=1, settings={"object_store.url": url} | (settings or {}))
        site.lake_flag = f"--object-store={site.settings['object_store.url']}"
        return site

    url = f"s3://{BUCKET}/{name}"
    shared = store.settings() | {"object_store.s3_endpoint": proxy.url, "backup.kms_key_id": "alias/backup"}
    del shared["object_store.url"]
    for variable, value in (KEYS | {f"GRANARY__{key.replace('.', '__').upper()}": it for key, it in shared.items()}).items():
        monkeypatch.setenv(variable, value)
    with Sites(tmp_path) as sites:
        yield new


def with_groups(site):
    site.start().connect()
    site.call("CreateFeatureGroup", **secured.definition(PEOPLE) | {"offline": {"kms_key_id": "alias/people"}})
    site.call("CreateFeatureGroup", **secured.definition(CACHE))
    return site
