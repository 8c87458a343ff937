"""What the server of `shared` syncs, and what is left if it loses the rest."""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from harness.syncs import LOG, PAGE, STORE, Syncs
from support import eventually

import redfence
from redfence._sync.leases import MAX_BATCH
from redfence.server import binary

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="recording the syncs needs LD_PRELOAD")

# Still a short lease, and its first heartbeat, which is synced, comes late.
TTL = 14


@pytest.fixture
def syncs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Syncs:
    return Syncs(tmp_path, monkeypatch)


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "data"


@pytest.fixture
def rf(syncs: Syncs, directory: Path) -> Iterator[redfence.Client]:
    with redfence.shared(directory=directory) as client:
        # The first grant syncs a bound of the tokens.
        block(client)
        yield client


def block(rf: redfence.Client) -> redfence.Lease:
    with rf.lock("count", ttl=TTL) as lease:
        rf.memory.write("count", rf.memory.get("count", 0) + 1)
    return lease


def locked_update(rf: redfence.Client) -> None:
    rf.memory.update("count", lambda count: count + 1, lock=True)


def syncs_of_a_block(syncs: Syncs, rf: redfence.Client) -> list[str]:
    block(rf)
    with syncs.during() as synced:
        block(rf)
    return [sync.name for sync in synced]


def is_locked_after_power_cut(syncs: Syncs, directory: Path, name: str) -> bool:
    with redfence.shared(directory=syncs.copy_as_after_power_cut(directory)) as rf:
        return rf.locked(name)


@pytest.mark.parametrize(("work", "expected"), [(block, 1), (locked_update, 2)])
def test_work_syncs_only_the_store_and_each_full_page_of_the_log(
    work: Callable[[redfence.Client], object], expected: int, syncs: Syncs, directory: Path, rf: redfence.Client
) -> None:
    rounds = 20
    start = (directory / LOG).stat().st_size
    with syncs.during() as synced:
        for _ in range(rounds):
            work(rf)
        # A locked update does not await its release.
        eventually(lambda: not rf.locked("count"))
    page_ends = [end for end in range(PAGE, (directory / LOG).stat().st_size, PAGE) if end >= start]
    assert [sync.length for sync in synced if sync.name == LOG] == page_ends
    assert [sync.name for sync in synced if sync.name != LOG] == [STORE] * expected * rounds
    assert 0 < len(page_ends) <= rounds / 4


def test_with_another_store_everything_is_synced(syncs: Syncs, directory: Path, tmp_path: Path) -> None:
    with redfence.shared(directory=directory, store=f"sqlite:{tmp_path / 'memory.sqlite'}") as rf:
        assert syncs_of_a_block(syncs, rf) == [LOG, STORE, LOG]


def test_a_data_directory_syncs_everything(syncs: Syncs, directory: Path) -> None:
    serve = [binary(), "serve", f"--data-dir={directory}", "--listen=127.0.0.1:0", "--stop-with-stdin"]
    with subprocess.Popen(serve, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout
        with redfence.Client(server.stdout.readline().strip()) as rf:
            assert syncs_of_a_block(syncs, rf) == [LOG, STORE, LOG]


@pytest.mark.parametrize("count", [1, 2, MAX_BATCH + 1])
def test_a_short_minimum_hold_survives(count: int, syncs: Syncs, directory: Path, rf: redfence.Client) -> None:
    names = [f"job-{index:03}" for index in range(count)]
    with rf.lock_in_order(names, ttl=TTL, min_hold=1):
        assert is_locked_after_power_cut(syncs, directory, names[-1])


def test_the_hold_of_one_lock_survives(syncs: Syncs, directory: Path, rf: redfence.Client) -> None:
    with rf.lock("job", ttl=TTL, min_hold=1):
        assert is_locked_after_power_cut(syncs, directory, "job")


def test_a_long_lease_with_a_short_maximum_hold_survives(syncs: Syncs, directory: Path, rf: redfence.Client) -> None:
    with rf.lock("job", ttl=30, max_hold=12):
        assert is_locked_after_power_cut(syncs, directory, "job")


def test_a_lease_that_must_be_synced_is_never_inherited(rf: redfence.Client) -> None:
    for name, headers, is_inheritable in ("a", {}, False), ("b", {"redfence-min-hold": "0"}, True):
        body = {"resource": name, "wait_ms": 60_000}
        grant = rf.transport.call("POST", f"/v1/leases?read={name}&inherit=true", json=body, headers=headers).json()
        assert ("inheritable" in grant) == is_inheritable


def test_a_lease_that_does_not_deny_a_hold_survives_and_so_does_its_release(
    syncs: Syncs, directory: Path, rf: redfence.Client
) -> None:
    grant = rf.transport.call("POST", "/v1/leases", json={"resource": "job", "ttl_ms": TTL * 1000}).json()
    assert is_locked_after_power_cut(syncs, directory, "job")
    rf.transport.call("DELETE", f"/v1/leases/{grant['lease_id']}")
    assert not is_locked_after_power_cut(syncs, directory, "job")


def test_a_failed_sync_refuses_and_releases_its_lease_and_keeps_the_unsynced_ones(
    syncs: Syncs, directory: Path, rf: redfence.Client
) -> None:
    with rf.lock("held", ttl=TTL):
        syncs.fail_next()
        with pytest.raises(redfence.NoQuorum, match="could not be synced"):
            rf.transport.call("POST", "/v1/leases", json={"resource": "job", "ttl_ms": TTL * 1000})
        with rf.lock("job", wait=TTL / 2):
            assert rf.locked("held")


def test_the_short_hold_of_a_run_survives(syncs: Syncs, directory: Path, rf: redfence.Client) -> None:
    run = [binary(), "run", f"--shared={directory}", "job", f"--ttl={TTL}s", "--min-hold=10ms", "--", "cat"]
    with subprocess.Popen(run, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1) as job:
        assert job.stdin and job.stdout
        job.stdin.write("started\n")
        assert job.stdout.readline() == "started\n"
        assert is_locked_after_power_cut(syncs, directory, "job")


def test_a_power_cut_loses_no_value_or_long_lease_and_repeats_no_token(
    syncs: Syncs, directory: Path, rf: redfence.Client
) -> None:
    with rf.lock("long", ttl=300):
        leases = [block(rf) for _ in range(5)]
        cut = syncs.copy_as_after_power_cut(directory)
        assert (cut / LOG).stat().st_size < (directory / LOG).stat().st_size
    with redfence.shared(directory=cut) as restarted:
        assert restarted.locked("long")
        assert restarted.memory.get("count") == 6
        # A lease whose release was lost would last until its TTL ends.
        for lease in leases:
            restarted.transport.call("DELETE", f"/v1/leases/{lease.id}")
        assert block(restarted).token > leases[-1].token


def test_a_resumed_holder_does_not_overwrite_a_writer_without_the_lock(
    syncs: Syncs, directory: Path, rf: redfence.Client
) -> None:
    lease = rf.acquire("count", ttl=300)
    under_lease = {"redfence-lease": lease.id}
    rf.transport.call("GET", "/v1/memory/count", headers=under_lease)
    with redfence.shared(directory=syncs.copy_as_after_power_cut(directory)) as restarted:
        restarted.memory.write("count", 10, lease=())
        with pytest.raises(redfence.Fenced):
            restarted.transport.call("PUT", "/v1/memory/count", content=b"2", headers=under_lease)
        assert restarted.memory.get("count", lease=()) == 10
    lease.release()
