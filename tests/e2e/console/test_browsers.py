"""What stored content and foreign pages can do in Chromium: nothing. The scripts here only leave a mark."""

import contextlib
import http.server
import json
import threading

import grpc
import pytest
from playwright.sync_api import Error

from chromium import browser, sign_in, visitor  # noqa: F401
from secured import Cluster, Identity
from servers import wait_until
from users import create_users

MARK = "localStorage.setItem('ran', 1)"
MARKUP = f"""</textarea></title>"'><img src=x onerror="{MARK}"><script>{MARK}</script>"""
OBJECTS = {
    "text/html": MARKUP,
    "image/svg+xml": f'<svg xmlns="http://www.w3.org/2000/svg"><script>{MARK}</script></svg>',
    "application/xml": f'<html xmlns="http://www.w3.org/1999/xhtml"><script>{MARK}</script></html>',
    "text/javascript": MARK,
    "unknown/unknown": f"<!DOCTYPE html>{MARKUP}",
}
ROW = {"user_id": ["1"], "event_time": ["2024-01-01T00:00:00Z"], "trips": [1], "avg_trip_duration": [1],
       "last_trip_time": [""]}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("browsers"), ["dev"]) as cluster:
        cluster.start(cluster.authentication)
        cluster.api = cluster.router.client(cluster.admin)
        cluster.console = f"{cluster.api.endpoint}/-/console/"
        yield cluster


@pytest.fixture(scope="module")
def foreign_port():
    """The port of another site, which has an empty page."""
    class Page(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("content-type", "text/html")
            self.end_headers()

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", 0), Page) as site:
        threading.Thread(target=site.serve_forever, args=[0.1], daemon=True).start()
        yield site.server_port
        site.shutdown()


def has_run(page, cluster):
    page.goto(cluster.console)
    return page.evaluate("localStorage.getItem('ran')")


def test_stored_objects_do_not_run_in_a_browser(browser, cluster):
    s3, athena = cluster.api.aws("s3", signature_version="s3v4"), cluster.api.aws("athena")
    for kind, body in OBJECTS.items():
        s3.put_object(Bucket="pages", Key=kind, Body=body, ContentType=kind)
    query = "SELECT '" + MARKUP.replace("'", "''") + "'"
    started = athena.start_query_execution(QueryString=query, ResultConfiguration={"OutputLocation": "s3://pages/"})
    result = f"{started['QueryExecutionId']}.csv"
    wait_until(lambda: s3.list_objects_v2(Bucket="pages", Prefix=result)["KeyCount"], 60, "the result")

    def url(key, **overrides):
        return s3.generate_presigned_url("get_object", {"Bucket": "pages", "Key": key, **overrides})

    with browser.new_context() as context:
        page = context.new_page()
        page.goto(cluster.console)
        sign_in(page, cluster.admin)
        for key in [*OBJECTS, result]:
            with page.expect_download(), contextlib.suppress(Error):
                page.goto(url(key, ResponseContentType="text/html", ResponseContentDisposition="inline"))
        assert not has_run(page, cluster)

        def show_inline(route):
            response = route.fetch()
            route.fulfill(response=response, headers=response.headers | {"content-disposition": "inline"})

        context.route("**/pages/**", show_inline)
        for key in ["text/html", "image/svg+xml", "application/xml", f"missing {MARKUP}".replace("/", "")]:
            page.goto(url(key))
            assert page.evaluate("origin") == "null", "the sandbox holds without the download, too"
        assert not has_run(page, cluster)
        load = """src => new Promise(done => document.body.append(
            Object.assign(document.createElement('script'), {src, onload: done, onerror: done})))"""
        page.evaluate(load, url("text/javascript"))
        assert not has_run(page, cluster), "a page of the console takes no stored script"


def test_stored_names_and_values_are_only_text(browser, cluster):
    api = cluster.api
    api.granary("feature-group", "create", "notes", "--record-identifier=id", "--event-time=at", "--feature=text:String",
                f"--description={MARKUP}")
    api.call("UpdateFeatureMetadata", feature_group="notes", feature="text", description=MARKUP)
    api.granary("put", "notes", f"id={MARKUP}", "at=2024-01-01T00:00:00Z", f"text={MARKUP}")
    spine = f"SELECT id, now() AS cut FROM notes /* {MARKUP} */"
    api.granary("training-set", "--spine", spine, "--cut-off=cut", "--with=notes", "--name=notes")
    api.granary("feature-group", "check", "notes")
    quoted = "".join(f"%{byte:02x}" for byte in MARKUP.encode())
    paths = ["groups/notes", "groups/notes/features/text", f"groups/notes/record?id={quoted}", "training-sets",
             f"sql?q={quoted}", "sql?q=SELECT+*+FROM+notes", f"?q={quoted}", f"access?principal={quoted}"]
    with visitor(browser, cluster, cluster.admin) as page:
        for path in paths:
            page.goto(path)
            assert "onerror" in page.content() and page.locator("[onerror], body script").count() == 0, path
        assert not has_run(page, cluster)


def test_no_other_api_takes_what_a_session_cookie_contains(browser, cluster):
    for identity in [cluster.admin, cluster.issuer.identity("alice")]:
        with visitor(browser, cluster, identity) as page:
            [cookie] = page.context.cookies()
        name, value = cookie["name"], cookie["value"]
        assert cluster.api.http("GET", "/-/console/sql", headers={"cookie": f"{name}={value}"})[0] == 200
        for headers in [{"cookie": f"{name}={value}"}, {"authorization": f"Bearer {value.split('.', 1)[1]}"}]:
            for path in ["/metrics", "/-/offline/wait", "/FeatureGroup/a", "/-/console/../../metrics", "/-/consoles"]:
                status, text = cluster.api.http("GET", path, headers=headers)
                assert status in (401, 403) or "no such page" in text, (path, text)


def test_an_open_server_refuses_foreign_pages(browser, server, control, name, foreign_port):
    create_users(control, name)
    url, body = f"{server.endpoint}/write-to-online-store", json.dumps({"feature_view_name": name, "df": ROW})
    send = "([url, body]) => fetch(url, {method: 'POST', mode: 'no-cors', body}).catch(() => null)"
    with browser.new_context() as context:
        page = context.new_page()
        for site in ["localhost", "127.0.0.1", "foreign.example"]:
            page.goto(f"http://{site}:{foreign_port}")
            refusals = server.metric("granary_auth_refusals_total")
            page.evaluate(send, [url, body])
            assert server.metric("granary_auth_refusals_total") == refusals + 1, site
        with page.expect_navigation() as link:
            page.evaluate("url => location = url", f"{server.endpoint}/-/console/sql?q=SELECT+6*7")
        assert link.value.status == 200 and "comes from another site" in page.content(), "a link works, and runs nothing"
        rebound = page.goto(f"http://foreign.example:{server.port}/-/console")
        assert rebound.status == 403 and "auth.allowed_hosts" in rebound.text()
        assert server.run("get", name, "1").returncode == 3
        page.goto(f"{server.endpoint}/-/console")
        page.evaluate(send, [url, body])
    assert server.run("get", name, "1").returncode == 0, "the same request from its own origin is a write"


def test_the_console_works_under_a_name_without_tls(browser, cluster):
    """Browsers then send no `Sec-Fetch-Site`."""
    with browser.new_context(base_url=cluster.console.replace("127.0.0.1", "features.example")) as context:
        page = context.new_page()
        page.goto("")
        sign_in(page, cluster.admin)
        page.goto("sql?q=SELECT+6*7")
        assert "comes from another site" in page.content()
        with page.expect_navigation():
            page.get_by_role("button", name="Run").click()
        assert page.inner_text("td") == "42"


def test_every_port_refuses_foreign_origins_and_an_open_one_unknown_hosts(tmp_path):
    with Cluster(tmp_path, ["node", "router", "compactor", "query"]) as cluster:
        settings = {"cluster.replicas": 1, "auth.allowed_hosts": ["*.example.org"], "auth.insecure": True}
        cluster.start(settings | cluster.tls | {"tls.mode": "permissive", "auth.client_certificates": False})
        [node] = cluster.nodes
        for port in {port for process in cluster.processes for port in (process.port, process.probes)} - {node.port}:
            client = cluster.client(port, Identity())
            for host in ["granary:1", "granary.ml.svc.cluster.local", "proxy.example.org", "[::1]"]:
                assert client.http("GET", "/-/none", headers={"host": host})[0] != 403, (port, host)
            for headers in [{"host": "example.com"}, {"origin": "http://example.com"}, {"origin": "null"}]:
                assert client.http("GET", "/metrics", headers=headers)[0] == 403, (port, headers)
            with contextlib.closing(client.connect()) as connection:
                headers = {"host": "example.com", "content-type": "application/grpc"}
                connection.request("POST", "/granary.v1.Query/Sql", b"\0" * 5, headers)
                assert connection.getresponse().getheader("grpc-status") == "7", "a page can call gRPC over HTTP/1.1"
        options = [("grpc.default_authority", "example.com")]
        with grpc.insecure_channel(f"127.0.0.1:{cluster.router.port}", options) as channel:
            channel.unary_unary("/granary.v1.FeatureStore/ListFeatureGroups")(b"", timeout=30)
        hello = node.client(Identity()).channel.unary_unary("/granary.internal.v1.Meta/Hello")
        hello(b"", timeout=30)
        with pytest.raises(grpc.RpcError, match="other origins"):
            hello(b"", timeout=30, metadata=[("origin", "https://example.com")])
