"""A client refuses the URL of a server that does not name its release, which 0.8.0 was the last to omit."""

import asyncio
from dataclasses import replace

import httpx
import pytest
from harness import releases
from program import PATIENT, TIMEOUT, next_document

import redfence

pytestmark = pytest.mark.long

MESSAGE = r"older than 0\.9\.0.*[Uu]pgrade"


@pytest.fixture
def http(program):
    old = replace(program, binary=releases.binary(releases.named("0.8.0")))
    with (
        old.start("serve", "--embedded=3", "--listen=127.0.0.1:0", "--json", PATIENT) as server,
        httpx.Client(base_url=next_document(server)["url"], timeout=TIMEOUT, trust_env=False) as client,
    ):
        yield client


def calls(rf):
    return [
        lambda: rf.memory.write("plan", "draft"),
        lambda: rf.memory.update("plan", lambda _: "draft"),
        lambda: rf.try_acquire("plan"),
        lambda: rf.tasks("jobs").add("report"),
    ]


def use_client(url):
    with redfence.Client(url) as rf:
        for call in calls(rf):
            with pytest.raises(redfence.Unsupported, match=MESSAGE):
                call()


def use_async_client(url):
    async def use():
        async with redfence.AsyncClient(url) as rf:
            for call in calls(rf):
                with pytest.raises(redfence.Unsupported, match=MESSAGE):
                    await call()

    asyncio.run(use())


@pytest.mark.parametrize("use", [use_client, use_async_client])
def test_a_new_client_is_told_to_upgrade_the_server_and_writes_nothing(http, use):
    use(str(http.base_url))

    assert http.get("/v1/tasks/jobs").raise_for_status().json()["open"] == 0
    http.post("/v1/leases", json={"resource": "plan", "ttl_ms": 60_000, "wait_ms": 0}).raise_for_status()
    http.put("/v1/memory/plan", content="first", headers={"if-none-match": "*"}).raise_for_status()
