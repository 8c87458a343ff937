"""An embeddings service whose vector for a text is `[length, 1]`, or `[length, 1, 2]` with the model `wide`.

As a program, it prints its URL and serves `tests/upgrade/fixtures/record`.
"""

import json
import signal
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        self.server.received.extend(request["input"])
        rest = [1, 2] if request["model"] == "wide" else [1]
        data = [{"index": index, "embedding": [len(text), *rest]} for index, text in enumerate(request["input"])]
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps({"data": data}).encode())

    def log_message(self, *_):
        pass


@contextmanager
def embeddings_service(received):
    """Appends each text that it is sent to `received`."""
    with HTTPServer(("127.0.0.1", 0), Handler) as server:
        server.received = received
        threading.Thread(target=server.serve_forever).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/v1/embeddings"
        finally:
            server.shutdown()


if __name__ == "__main__":
    with embeddings_service([]) as url:
        print(url, flush=True)
        signal.pause()
