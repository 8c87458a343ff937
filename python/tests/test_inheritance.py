"""An update inherits the value, and a locked one the lease, of the update before it at its server."""

import json
import socket
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from dataclasses import dataclass
from functools import partial
from itertools import count
from urllib.parse import quote

import pytest
from proxy import Proxy
from support import LIMIT, eventually, waiters
from test_overview import started
from test_updates import asynchronous, blocking, increment, leases

import redfence
from redfence._sync.transport import path


@pytest.fixture(params=[blocking, asynchronous])
def update(request):
    return request.param


@pytest.fixture
def other_server(nodes, store_url):
    server = redfence.Server(nodes=nodes, store=store_url)
    yield server
    server.stop()


def route(proxy, server):
    proxy.upstream = server.url.removeprefix("unix:")


def holder(client, key):
    return client.transport.call("GET", path("locks", key)).json()["holder"]


@dataclass
class Heir:
    """A locked update whose function has begun, and waits."""

    key: str
    has_inherited: bool
    client: redfence.Client
    proceed: threading.Event
    call: object
    runs: list

    def finish(self):
        self.proceed.set()
        return self.call.result(LIMIT)

    def is_held(self):
        [lease] = leases(self.client)
        return lease.extend() > 0


@pytest.fixture
def succession(server, key):
    """Runs `first(key, change)` before a waiting update, under new keys until that has inherited in time."""
    with ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(8))
        serials = count()

        def once(first, first_client, url, **options):
            name = f"{key}/{next(serials)}"
            client = stack.enter_context(redfence.Client(url or server.url, name="heir", **options))
            proceed, tokens, runs, calls = threading.Event(), [], [], []
            stack.callback(proceed.set)

            def second(old):
                tokens.append(leases(client)[0].token)
                runs.append(old)
                proceed.wait(LIMIT)
                return increment(old)

            def change(old):
                tokens.append(leases(first_client)[0].token)
                calls.append(pool.submit(client.memory.update, name, second, lock=True))
                eventually(lambda: waiters(client, name))
                return increment(old)

            first(name, change)
            eventually(lambda: runs)
            return Heir(name, tokens[0] == tokens[1], client, proceed, calls[0], runs)

        def run(first, first_client, url=None, *, must_inherit=True, **options):
            def attempt():
                heir = once(first, first_client, url, **options)
                if heir.has_inherited or not must_inherit:
                    return heir
                heir.finish()

            return eventually(attempt)

        yield run


def locked(client, update=blocking):
    return lambda key, change: update(client, key, change, lock=True)


def test_only_an_update_of_one_key_without_an_idempotency_key_asks_to_inherit(flaky, proxy, key, update):
    asked = []

    def record(forward):
        request = forward.__self__
        asked.append("inherit=true" in request.path or "redfence-inherit" in request.headers)
        return forward()

    def asks(call):
        asked.clear()
        call()
        return any(asked)

    proxy.otherwise = record
    for lock in False, True:
        assert asks(partial(update, flaky, key, increment, lock=lock))
        assert not asks(partial(update, flaky, key, increment, lock=lock, idempotency_key=f"once {lock}"))
    assert not asks(lambda: flaky.memory.update_all([key], lambda values: {key: 0}))
    assert not asks(lambda: flaky.memory.get_or_fill(f"{key}/new", lambda: 1))


def test_the_heir_holds_the_lock_under_its_own_name(rf, succession, update):
    heir = succession(locked(rf, update), rf)
    assert (heir.runs, holder(rf, heir.key), rf.lock(heir.key).try_acquire()) == ([1], "heir", None)
    listed = rf.transport.call("GET", f"/v1/locks?prefix={quote(heir.key)}").json()["locks"]
    assert [lock["holder"] for lock in listed] == ["heir"]
    assert heir.finish() == 2
    assert rf.lock(heir.key).try_acquire().release() == "released"


def test_other_servers_name_the_heir_without_its_heartbeat(rf, succession, other_server):
    heir = succession(locked(rf), rf)
    leases(heir.client)[0].renew = False
    with redfence.Client(other_server.url) as other:
        eventually(lambda: holder(other, heir.key) == "heir")


def test_a_write_that_is_resent_to_another_server_leaves_the_heirs_lease(
    flaky, proxy, succession, server, other_server, update
):
    def first(key, change):
        route(proxy, server)
        proxy.lose_response("PUT /v1/memory", lambda: route(proxy, other_server))
        assert update(flaky, key, change, lock=True) == 1
        # That server answers this only after any release that it has begun.
        flaky.locked(key)

    heir = succession(first, flaky)
    assert heir.is_held()
    assert (heir.finish(), heir.runs) == (2, [1])


def test_no_release_follows_a_resent_write_whose_offer_is_ignored(flaky, proxy, succession, server, other_server):
    def as_an_old_server(forward):
        del forward.__self__.headers["redfence-release"]
        return forward()

    def reroute():
        route(proxy, other_server)
        proxy.once("PUT /v1/memory", as_an_old_server)

    def first(key, change):
        route(proxy, server)
        proxy.lose_response("PUT /v1/memory", reroute)
        assert flaky.memory.update(key, change, lock=True) == 1

    assert succession(first, flaky).is_held()


def interrupt_writes(client, monkeypatch, before):
    """Raises KeyboardInterrupt in each write, after `before(send)`."""
    call = client.transport.call

    def interrupted(method, target, **request):
        if method == "PUT" and target.startswith("/v1/memory"):
            before(lambda: call(method, target, **request))
            raise KeyboardInterrupt
        return call(method, target, **request)

    monkeypatch.setattr(client.transport, "call", interrupted)


def test_an_interrupted_client_leaves_the_heirs_lease(flaky, proxy, succession, server, other_server, monkeypatch):
    def send_and_reroute(send):
        send()
        route(proxy, other_server)

    def first(key, change):
        route(proxy, server)
        with pytest.raises(KeyboardInterrupt):
            flaky.memory.update(key, change, lock=True)

    interrupt_writes(flaky, monkeypatch, send_and_reroute)
    heir = succession(first, flaky)
    # This outlasts the delay after which the other server acts on the withdrawal.
    with pytest.raises(redfence.Busy):
        flaky.acquire(heir.key, wait=1)
    assert heir.is_held()


@pytest.mark.parametrize("is_rerouted", [False, True])
def test_a_client_that_is_interrupted_before_its_write_frees_the_lock(
    flaky, proxy, key, other_server, monkeypatch, is_rerouted
):
    def reroute(send):
        if is_rerouted:
            route(proxy, other_server)

    interrupt_writes(flaky, monkeypatch, reroute)
    with pytest.raises(KeyboardInterrupt):
        flaky.memory.update(key, increment, lock=True)
    # The update's TTL is 10 s.
    assert flaky.acquire(key, wait=8).release() == "released"


def test_a_write_ends_its_lease_although_its_client_disconnects(rf, key, server, other_server, store_url):
    target = f"/v1/leases?read={quote(key, '')}&inherit=true"
    grant = rf.transport.call("POST", target, json={"resource": key, "ttl_ms": 300_000, "wait_ms": 60_000}).json()
    head = f"redfence-lease: {grant['lease_id']}\r\nredfence-release: offer\r\nif-match: 0\r\ncontent-length: 1"
    with closing(sqlite3.connect(store_url.removeprefix("sqlite:"), timeout=LIMIT)) as store:
        store.execute("BEGIN IMMEDIATE")
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(other_server.url.removeprefix("unix:"))
            connection.sendall(f"PUT {path('memory', key)} HTTP/1.1\r\nhost: localhost\r\n{head}\r\n\r\n1".encode())
            # The server accepts this connection later, and needs a round trip to the nodes for it too.
            with redfence.Client(other_server.url) as other:
                assert other.locked(key)
                connection.close()
                assert other.locked(key)
    eventually(lambda: not rf.locked(key))


def test_the_granting_server_ignores_the_release_of_a_lease_that_it_has_passed_on(rf, succession):
    def first(key, change):
        ids = []
        rf.memory.update(key, lambda old: ids.append(leases(rf)[0].id) or change(old), lock=True)
        assert rf.transport.call("DELETE", path("leases", ids[0])).json()["outcome"] == "not_held"

    assert succession(first, rf).is_held()


def test_an_heir_survives_its_server(nodes, store_url, succession, other_server):
    doomed = redfence.Server(nodes=nodes, store=store_url)
    with Proxy(doomed.url) as proxy, redfence.Client(proxy.url) as client, redfence.Client(other_server.url) as rival:
        try:
            heir = succession(locked(client), client, proxy.url)
        finally:
            route(proxy, other_server)
            doomed._process.kill()
            doomed.stop()
        assert rival.lock(heir.key).try_acquire() is None
        assert (heir.finish(), heir.runs) == (2, [1])
        assert rival.lock(heir.key).try_acquire().release() == "released"
        proxy.shutdown()


def test_a_slow_heir_has_its_key_reserved(rf, key):
    def is_reserved(name, version):
        body = {"expected": {name: version}}
        try:
            rf.transport.call("POST", path("transactions"), json=body, headers={"redfence-wait-ms": "0"})
        except redfence.Conflict as conflict:
            return conflict.problem.get("reason") == "reserved"
        return False

    def attempt(name):
        """Plain requests, whose holder is quick enough to pass its value on, and renews no reservation."""
        target = f"/v1/leases?read={quote(name, '')}&inherit=true"

        def acquire():
            return rf.transport.call("POST", target, json={"resource": name, "wait_ms": 60_000}).json()

        def write(grant):
            version = grant["read"]["version"]
            headers = {"redfence-lease": grant["lease_id"], "redfence-release": "offer", "if-match": f'"{version}"'}
            rf.transport.call("PUT", path("memory", name), headers=headers, content=b"1")

        with ThreadPoolExecutor() as pool:
            blocker = rf.acquire(name)
            second = pool.submit(lambda: write(acquire()))
            eventually(lambda: waiters(rf, name))
            third = pool.submit(acquire)
            eventually(lambda: len(waiters(rf, name)) == 2)
            blocker.release()
            second.result(LIMIT)
            eventually(lambda: is_reserved(name, third.result(LIMIT)["read"]["version"]))
        return True

    for serial in range(5):
        assert attempt(f"{key}/{serial}")


def test_no_lease_is_passed_on_while_another_update_has_priority(rf, succession):
    def first(key, change):
        def then_take_priority(old):
            new = change(old)
            headers = {"redfence-turn": "other", "redfence-priority-ms": "1000", "redfence-priority-early": "true"}
            headers["redfence-wait-ms"] = "0"
            with pytest.raises(redfence.Busy):
                rf.transport.call("POST", path("turns"), json={"keys": [key]}, headers=headers)
            return new

        rf.memory.update(key, then_take_priority, lock=True)

    for _ in range(5):
        heir = succession(first, rf, must_inherit=False)
        assert (heir.has_inherited, heir.finish()) == (False, 2)


def test_a_write_under_an_inheritable_lease_must_state_a_version(rf, key):
    target = f"/v1/leases?read={quote(key, '')}&inherit=true"
    grant = rf.transport.call("POST", target, json={"resource": key, "wait_ms": 60_000}).json()
    with pytest.raises(redfence.Rejected, match="needs If-Match"):
        rf.transport.call("PUT", path("memory", key), headers={"redfence-lease": grant["lease_id"]}, content=b"1")


def test_a_block_never_inherits(rf, key):
    with ThreadPoolExecutor() as pool, redfence.Client(rf.url) as other:
        seen = []

        def change(old):
            seen.append(leases(rf)[0].token)
            seen.append(pool.submit(other.acquire, key))
            eventually(lambda: waiters(rf, key))
            return 1

        rf.memory.update(key, change, lock=True)
        lease = seen[1].result(LIMIT)
        assert lease.token > seen[0]
        lease.release()


def test_another_bearer_token_inherits_nothing(succession, tmp_path):
    clients = [{"name": name, "token": name * 20, "rights": ["lock", "read", "write"]} for name in "ab"]
    (tmp_path / "tokens.json").write_text(json.dumps(clients))

    options = ["--embedded=3", "--listen=127.0.0.1:0", f"--tokens={tmp_path / 'tokens.json'}"]
    with started("serve", *options) as url, redfence.Client(url, token="a" * 20) as first:
        for _ in range(5):
            stranger = succession(locked(first), first, url, must_inherit=False, token="b" * 20)
            assert (stranger.has_inherited, stranger.finish()) == (False, 2)
        assert succession(locked(first), first, url, token="a" * 20).finish() == 2


def test_a_block_is_served_beside_six_quick_updaters(rf, key, other_server):
    done = threading.Event()
    runs = []

    def work(url):
        with redfence.Client(url) as client:
            while not done.is_set():
                client.memory.update(key, lambda old: runs.append(1) or increment(old), lock=True)

    with ThreadPoolExecutor(6) as pool:
        workers = [pool.submit(work, url) for url in [rf.url] * 4 + [other_server.url] * 2]
        try:
            for _ in range(5):
                before = len(runs)
                eventually(lambda before=before: len(runs) > before + 12)
                with rf.lock(key):
                    rf.memory.write(key, rf.memory.get(key) + 1)
        finally:
            done.set()
        for worker in workers:
            worker.result(LIMIT)
    assert rf.memory.get(key) == len(runs) + 5
