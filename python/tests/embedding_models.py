"""An OpenAI-compatible embeddings service whose vectors count words, and a server that uses it."""

import json
import subprocess
import threading
import zlib
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import redfence
from redfence.server import binary


class Service(ThreadingHTTPServer):
    """The model `NAME-64` has 64 dimensions."""

    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), _Handler)
        self.status = 200
        self.refused = []
        self.requests = []
        """The model and the texts of each request that was answered."""
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def options(self, model):
        return [f"--embeddings-url=http://127.0.0.1:{self.server_port}", f"--embeddings-model={model}"]

    def texts(self):
        return [text for _, texts in self.requests for text in texts]

    def embed(self, model, texts):
        vectors = [[0] * int(model.rpartition("-")[2]) for _ in texts]
        for vector, text in zip(vectors, texts, strict=True):
            for word in text.split():
                vector[zlib.crc32(f"{word} {model}".encode()) % len(vector)] += 1
        return vectors


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["content-length"])))
        status = 400 if any("poison" in text for text in request["input"]) else self.server.status
        self.send_response(status)
        self.end_headers()
        if status != 200:
            self.server.refused.append(request["input"])
        else:
            self.server.requests.append((request["model"], request["input"]))
            vectors = self.server.embed(request["model"], request["input"])
            data = [{"index": index, "embedding": vector} for index, vector in enumerate(vectors)]
            self.wfile.write(json.dumps({"data": data[::-1]}).encode())

    def log_message(self, *_):
        pass


@contextmanager
def serving(store, *options):
    command = [binary(), "serve", "--embedded=3", "--listen=127.0.0.1:0", "--stop-with-stdin", f"--store={store}"]
    with subprocess.Popen([*command, *options], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        with server.stdin, redfence.Client(server.stdout.readline().strip()) as rf:
            yield rf


def search(rf, query, limit=1):
    """The best keys, and how many values could not be ranked."""
    found = rf.transport.call("POST", "/v1/search", json={"query": query, "limit": limit}).json()
    return [item["key"] for item in found["items"]], found.get("unembedded", 0)
