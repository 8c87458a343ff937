"""A server understands what only a release's server writes to a store: the origin of embeddings, and HTTP receipts."""

import shutil
import sqlite3
import time
from contextlib import closing
from urllib.parse import quote

import httpx
import pytest
from embeddings_service import embeddings_service
from harness.releases import since
from program import PATIENT, TIMEOUT, next_document


@pytest.fixture
def sent():
    """The texts that the embeddings service has received."""
    return []


@pytest.fixture
def http(program, recorded, tmp_path, sent):
    store = shutil.copy(recorded / "store.sqlite", tmp_path)
    # A store drops its operations after an hour.
    with closing(sqlite3.connect(store)) as database, database:
        database.execute("UPDATE applied SET recorded = ?", [time.time_ns() // 1000])
    program.run("memory", "abandon-import", f"--store=sqlite:{store}")
    options = ["--embedded=3", f"--store=sqlite:{store}", "--listen=127.0.0.1:0", "--json", PATIENT]
    with (
        embeddings_service(sent) as url,
        program.start("serve", *options, f"--embeddings-url={url}", "--embeddings-model=length") as server,
        httpx.Client(base_url=next_document(server)["url"], timeout=TIMEOUT, trust_env=False) as client,
    ):
        yield client


def search(http, prefix, **criteria):
    return http.post("/v1/search", json={"prefix": prefix, **criteria}).raise_for_status().json()


@since("0.5.0")
def test_a_value_whose_text_has_changed_is_embedded_again(http):
    def embeddings():
        found = search(http, "notes/", query="former", embeddings=True)
        return found.get("unembedded"), {item["key"]: item["embeddings"][0][0] for item in found["items"]}

    texts = {"notes/current": "current", "notes/result": "a result", "notes/outdated": "changed without the service"}
    deadline = time.monotonic() + TIMEOUT
    while embeddings() != (None, {key: len(text) for key, text in texts.items()}):
        assert time.monotonic() < deadline, embeddings()
        time.sleep(0.05)
    assert search(http, "notes/outdated")["items"][0]["version"] == 2


@since("0.6.0")
def test_only_the_values_that_lack_an_embedding_of_the_model_are_sent(http, sent):
    def ranked():
        found = search(http, "", vector=[1, 0], embeddings=True)["items"]
        return {item["key"]: item["embeddings"] for item in found}

    texts = {
        "models/marked": "from before the service",
        "models/wide": "by another model",
        "notes/outdated": "changed without the service",
    }
    repaired = {key: [[len(text), 1]] for key, text in texts.items()}
    deadline = time.monotonic() + TIMEOUT
    while not repaired.items() <= ranked().items():
        assert time.monotonic() < deadline, ranked()
        time.sleep(0.05)
    assert sorted(sent) == sorted(texts.values())
    assert "models/opted-out" not in ranked()


@since("0.7.0")
def test_a_text_keeps_its_pieces_until_it_is_replaced(http, release):
    def lengths():
        [found] = search(http, "pieces/", vector=[1, 0], embeddings=True)["items"]
        return len(found["value"]), [length for length, _ in found["embeddings"]]

    whole, pieces = lengths()
    assert (len(pieces), sum(pieces)) == (3 if release.version in ("0.7.0", "0.8.0") else 5, whole)
    http.put("/v1/memory/pieces%2Flong", content="short", headers={"if-match": '"1"'}).raise_for_status()
    assert lengths() == (5, [5])


@since("0.5.0")
def test_a_conditional_write_replaces_only_computed_embeddings(http):
    for key, embedding in {"notes/current": [3, 1], "notes/result": [3, 1], "east": [1, 0]}.items():
        path = "/v1/memory/" + quote(key, safe="")
        http.put(path, content="new", headers={"if-match": '"1"'}).raise_for_status()
        assert search(http, key, embeddings=True)["items"][0]["embeddings"] == [embedding], key


@since("0.5.0")
def test_a_repeated_write_is_confirmed_and_not_applied(http):
    headers = {"idempotency-key": "put-1"}
    http.put("/v1/memory/notes%2Fcurrent", content="current", headers=headers).raise_for_status()
    assert http.put("/v1/memory/notes%2Fcurrent", content="other", headers=headers).status_code == 422
    [stored] = search(http, "notes/current")["items"]
    assert (stored["value"], stored["version"]) == ("current", 1)


@since("0.5.0")
def test_a_repeated_completion_is_confirmed_and_not_applied(http):
    def complete(value, idempotency_key):
        results = [{"key": "notes/result", "value": value, "expected_version": 0}]
        body = {"task": "note", "number": 1, "results": results}
        return http.post("/v1/tasks/notes/results", json=body, headers={"idempotency-key": idempotency_key})

    assert complete("a result", "results-1").status_code == 204
    assert complete("another result", "results-1").status_code == 422
    assert complete("a result", "results-2").json()["code"] == "stale"
    [stored] = search(http, "notes/result")["items"]
    assert (stored["value"], stored["version"]) == ("a result", 1)
