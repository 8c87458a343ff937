"""One client of test_server_upgrade.py, with either release of the package. It runs in the drill's folder."""

import json
import ssl
import sys
import time
from contextlib import contextmanager
from pathlib import Path

import redfence

TTL = 15

name, role, url, updates = sys.argv[1:]
rf = redfence.Client(url, verify=ssl.create_default_context(cafile="server.pem"))
report = {"role": role, "package": redfence.__file__, "leases": [], "losses": 0, "torn": 0}


def running():
    return not Path("stop").exists()


@contextmanager
def recorded(lease):
    """Records a period throughout which the lease was valid. All processes share this clock."""
    start = time.monotonic()
    yield
    end = time.monotonic()
    lease.check()
    report["leases"].append((start, end))


def under(lock, work, *arguments):
    """Repeats the work until it ends under a valid lease."""
    while True:
        lease = None
        try:
            with lock("counter", ttl=TTL, wait=None) as lease, recorded(lease):
                return work(lease, *arguments)
        except (redfence.LeaseLost, redfence.Unavailable, redfence.Unknown):
            if lease is None:
                raise
            report["losses"] += 1


def increment(lease, number):
    """Writes without a version, so that only the lock protects the counter. A repetition changes nothing."""
    value = rf.memory.read("counter", lease=lease).value
    if value.get(name) != number:
        rf.memory.write(
            "counter", value | {"count": value["count"] + 1, "copy": value["copy"] + 1, name: number}, lease=lease
        )


def is_torn(lease):
    count = rf.memory.read("counter", lease=lease).value["count"]
    time.sleep(0.02)
    return rf.memory.read("counter", lease=lease).value["copy"] != count


def writer():
    for number in range(int(updates)):
        under(rf.write_lock, increment, number)


def updater():
    """Keeps pace with the writers, so that both counts span the restarts."""
    for number in range(int(updates)):
        while rf.memory.get("counter")["count"] < 2 * number:
            time.sleep(0.01)
        rf.memory.update("updates", lambda count: count + 1)


def holder():
    with rf.lock("held", ttl=TTL) as lease, recorded(lease):
        while running() and lease.held:
            time.sleep(0.1)


def reader():
    while running():
        report["torn"] += under(rf.read_lock, is_torn)
        time.sleep(0.1)


def control():
    """A reader without the lock."""
    while running() and not report["torn"]:
        report["torn"] += is_torn(None)


def leader():
    def work(term):
        with recorded(term):
            while running() and term.held:
                time.sleep(0.1)

    rf.election("leader", ttl=2 * TTL).lead(work, name)


{each.__name__: each for each in (writer, updater, holder, reader, control, leader)}[role]()
Path(f"{name}.json").write_text(json.dumps(report))
