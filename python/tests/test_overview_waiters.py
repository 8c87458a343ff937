"""The overview lists every waiter, and none as a holder."""

import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import httpx
import pytest
from support import LIMIT, eventually, waiters
from test_overview import command, started

import redfence


@pytest.fixture
def shared(tmp_path):
    with redfence.shared(directory=tmp_path) as rf:
        yield rf


@pytest.fixture(params=["the command", "the server"])
def locks(request, shared, tmp_path):
    """The rows of the overview by their names."""

    def read(text=""):
        if request.param == "the command":
            overview = json.loads(command("overview", f"--shared={tmp_path}", "--json", f"--filter={text}").stdout)
        else:
            overview = shared.transport.call("GET", f"/v1/overview?filter={text}").json()
        assert overview["totals"]["locks"] == len(overview["locks"])
        return {lock["name"]: lock for lock in overview["locks"]}

    return read


@pytest.fixture
def queue(shared):
    """Holds the first lock, and lets the others wait for it under their names."""
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(8))

        def start(lock_of, holder, names):
            clients = [redfence.Client(shared.url, name=name) for name in names]
            lease = holder.acquire()
            calls = [pool.submit(lambda client=client: lock_of(client).acquire().release()) for client in clients]
            stack.callback(lambda: [call.result(LIMIT) for call in calls] and [client.close() for client in clients])
            stack.callback(lease.release)
            return lease

        yield start


def test_every_waiter_of_one_server_is_listed_and_found(shared, locks, queue):
    names = ["ann", "ann", "bob", "cy"]
    queue(lambda client: client.lock("plan"), shared.lock("plan"), names)
    eventually(lambda: sorted(locks().get("plan", {}).get("waiters", [])) == names)
    assert sorted(waiters(shared, "plan")) == names
    assert [list(locks(text)) for text in ("ann", "bob", "cy", "dan")] == [["plan"]] * 3 + [[]]


def test_the_filter_finds_an_only_waiter(shared, locks, queue):
    queue(lambda client: client.lock("plan"), shared.lock("plan"), ["ann"])
    eventually(lambda: list(locks("ann")) == ["plan"])


def test_the_waiters_of_a_semaphore_hold_nothing(shared, locks, queue):
    queue(lambda client: client.semaphore("gpu", 1), shared.semaphore("gpu", 1), ["ann", "bob"])
    eventually(lambda: sorted(locks().get("gpu", {}).get("waiters", [])) == ["ann", "bob"])
    assert {name: lock["agent"] for name, lock in locks().items()} == {"gpu": None, "gpu/permit-0": shared.name}


def test_a_writer_that_waits_for_a_reader_holds_nothing(shared, locks, queue):
    reader = queue(lambda client: client.write_lock("catalog"), shared.read_lock("catalog"), ["ann"])
    expected = {"catalog": (None, ["ann"]), reader.resource: (shared.name, [])}
    eventually(lambda: {name: (lock["agent"], lock["waiters"]) for name, lock in locks().items()} == expected)


def test_the_address_may_end_with_a_slash():
    with started("serve", "--embedded=3", "--listen=127.0.0.1:0") as url:
        page = httpx.get(f"{url}/overview/", follow_redirects=True, timeout=LIMIT, trust_env=False)
    assert (page.status_code, page.url.path) == (200, "/overview")
