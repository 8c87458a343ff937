"""Embeddings that follow their text, whoever writes it."""

import json
import os
import signal
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
from stdio_agent import agent
from support import eventually

import redfence
from redfence.server import binary

WORDS = ["peanuts", "lisbon", "invoices", "café"]


class Service(BaseHTTPRequestHandler):
    """Has one dimension for each word, refuses the text `refused`, and first answers with the `failures`."""

    def do_POST(self):
        [text] = json.loads(self.rfile.read(int(self.headers["content-length"])))["input"]
        status = 401 if text == self.server.refused else 500 if len(text) > 2000 else 200
        self.send_response(self.server.failures.pop() if self.server.failures else status)
        self.end_headers()
        self.wfile.write(json.dumps({"data": [{"embedding": [*map(text.count, WORDS), 0.01]}]}).encode())


@pytest.fixture
def service(monkeypatch):
    with ThreadingHTTPServer(("127.0.0.1", 0), Service) as service:
        service.failures = []
        service.refused = None
        threading.Thread(target=service.serve_forever).start()
        yield service
        service.shutdown()


@pytest.fixture
def rf(service, tmp_path):
    with redfence.shared(directory=tmp_path) as rf:
        yield rf


@pytest.fixture
def one(service, rf, tmp_path):
    url = f"http://127.0.0.1:{service.server_port}"
    with agent(f"--shared={tmp_path}", f"--embeddings-url={url}", "--embeddings-model=words") as one:
        one.call("memory_update", key="a", value="peanuts", json=True, expected_version=0)
        yield one


def found(client, query):
    result = client.call("memory_search", query=query)
    return [item["key"] for item in result["items"] if item.get("score", 0) > 0.9], result.get("unembedded")


def test_every_writer_is_covered_also_after_a_restart(one, rf, tmp_path):
    with agent(f"--shared={tmp_path}") as other:
        server = (tmp_path / "server.pid").read_text()
        os.kill(int(server), signal.SIGKILL)
        eventually(lambda: (tmp_path / "server.pid").read_text() != server)
        eventually(lambda: "items" in other.call("memory_search", query="peanuts"))
        rf.memory.update("a", lambda _: {"place": "café"})
        other.call("memory_update", key="b", value="lisbon", expected_version=0)
        subprocess.run([binary(), "memory", "put", "c", "invoices", f"--shared={tmp_path}"], check=True)
        rf.tasks("q").add("t")
        rf.tasks("q").claim("w").complete({"d": "invoices"})
        assert [found(other, word) for word in WORDS] == [(list(keys), None) for keys in ("", "b", "cd", "a")]


def test_a_supplied_embedding_is_kept(one, rf):
    rf.memory.write("a", "text", embedding=[0, 1, 0, 0, 0])
    rf.memory.update("a", lambda _: "invoices")
    rf.memory.write("b", "lisbon", embedding=[])
    assert found(one, "lisbon") == (["a"], 1)


def test_a_value_that_got_no_new_embedding_is_counted_and_not_ranked(one, rf, service, tmp_path):
    # The background repair can run at any moment, and must fail too.
    service.refused = "lisbon"
    rf.memory.write("b", "peanuts")
    with agent("--embedded=3", f"--store=sqlite:{tmp_path}/memory.sqlite") as outsider:
        version = outsider.call("memory_read", key="a")["version"]
        outsider.call("memory_update", key="a", value="lisbon", expected_version=version)
    rf.memory.update("b", lambda _: "lisbon")
    assert found(one, "peanuts") == ([], 2)


def test_passing_errors_change_no_query(one, service):
    for failures in [[400], [408], [500], [502], [504], [500] * 4]:
        service.failures = failures
        assert found(one, "word " * 200 + "peanuts") == (["a"], None)
    assert 1000 < one.call("memory_search", query="word " * 1000)["query_bytes"] <= 2000


def test_a_later_agent_does_not_replace_the_service(one, rf, service, tmp_path):
    unusable = f"--embeddings-url=https://127.0.0.1:{service.server_port}"
    with agent(f"--shared={tmp_path}", unusable, "--embeddings-model=other"):
        rf.memory.write("b", "lisbon")
    assert found(one, "lisbon") == (["b"], None)
