"""Adds to fake-gcs-server what only its JSON API has: puts with conditions, and `start-after` in listings."""

import contextlib
import http.client
import http.server
import json
import re
import socketserver
import urllib.parse

from brokers import Serving


class GoogleXmlApi(Serving, socketserver.TCPServer):
    request_queue_size = 128

    class Handler(http.server.BaseHTTPRequestHandler):
        def call(self, method, path, body=None):
            headers = {name: value for name, value in self.headers.items() if name.lower() != "host"}
            with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.server.target)) as emulator:
                emulator.request(method, path, body, headers)
                response = emulator.getresponse()
                return response.status, {name.lower(): value for name, value in response.getheaders()}, response.read()

        def answer(self, status, headers, body):
            self.send_response_only(status)
            length = {} if self.command == "HEAD" else {"content-length": len(body)}
            for name, value in (headers | length).items():
                if name != "transfer-encoding":
                    self.send_header(name, value)
            self.end_headers()
            self.wfile.write(body)

        def do_PUT(self):
            _, bucket, name = self.path.split("/", 2)
            path = f"/upload/storage/v1/b/{bucket}/o?uploadType=media&name={name}"
            if generation := self.headers["x-goog-if-generation-match"]:
                path += f"&ifGenerationMatch={generation}"
            status, _, body = self.call("POST", path, self.rfile.read(int(self.headers["content-length"])))
            stored = json.loads(body)
            self.answer(status, {"etag": stored.get("etag"), "x-goog-generation": stored.get("generation")}, b"")

        def forward(self):
            status, headers, body = self.call(self.command, self.path)
            for after in urllib.parse.parse_qs(urllib.parse.urlsplit(self.path).query).get("start-after", []):
                body = re.sub(
                    rb"<Contents><Key>(.*?)</Key>.*?</Contents>", lambda it: it[0] * (it[1].decode() > after), body
                )
            self.answer(status, headers, body)

        do_GET = do_HEAD = do_DELETE = forward

    def __init__(self, target):
        super().__init__(("127.0.0.1", 0), self.Handler)
        self.target = target
        self.serve()
