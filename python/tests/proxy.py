"""An HTTP proxy that loses or replaces chosen responses."""

import http.client
import socket
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


class Proxy(ThreadingHTTPServer):
    def __init__(self, url):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.upstream = url.removeprefix("unix:")
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.rules = []
        self.otherwise = lambda forward: forward()
        """The action for requests that match no rule."""
        self.choosing = threading.Lock()
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def once(self, request, action):
        """Answers the next request whose first line contains `request` with the bytes of `action(forward)`."""
        self.rules.append((request, action))

    def lose_response(self, request, meanwhile=lambda: None, instead=b""):
        def action(forward):
            forward()
            meanwhile()
            return instead

        self.once(request, action)


def response(status, body, headers=()):
    lines = [f"{name}: {value}\r\n" for name, value in headers if name.startswith(("etag", "redfence"))]
    head = f"HTTP/1.1 {status} -\r\n{''.join(lines)}connection: close\r\ncontent-length: {len(body)}\r\n\r\n"
    return head.encode() + body


class _Handler(BaseHTTPRequestHandler):
    def answer(self):
        self.body = self.rfile.read(int(self.headers["content-length"]))
        with self.server.choosing:
            rule = next((rule for rule in self.server.rules if rule[0] in self.requestline), None)
            if rule:
                self.server.rules.remove(rule)
        self.wfile.write(rule[1](self.forward) if rule else self.server.otherwise(self.forward))

    def forward(self):
        with socket.socket(socket.AF_UNIX) as upstream:
            upstream.connect(self.server.upstream)
            connection = http.client.HTTPConnection("localhost")
            connection.sock = upstream
            connection.request(self.command, self.path, self.body, dict(self.headers))
            answer = connection.getresponse()
            return response(answer.status, answer.read(), answer.getheaders())

    do_GET = do_PUT = do_POST = do_DELETE = answer
