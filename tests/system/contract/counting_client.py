"""One process of test_counting.py, which increments the counter in one style. It answers as program/main.rs does."""

import json
import sys
import time
import uuid
from collections import Counter
from contextlib import suppress
from types import SimpleNamespace

from snippets import REPEATED_BLOCK

import redfence
from redfence._sync import transport

KEY = "counter"

# The client resends a request only briefly, so that a short partition also leaves outcomes for this program to resolve.
transport.RETRY_FOR = 0.2

style, url = sys.argv[1:]
rf = redfence.Client(url, name=style)
totals = Counter()


def send(request, **message):
    print(json.dumps({"id": request["id"], **message}), flush=True)


class Increment:
    """One change, with as many attempts as it takes. One that `pauses` awaits a request after its first read."""

    def __init__(self, request, pauses):
        self.request = request
        self.pauses = pauses
        self.runs = 0
        self.unknown_write = None
        """The idempotency key of a write that may have been applied. All later attempts use it."""

    def run(self):
        if style == "guide":
            return self.follow_the_guide()
        attempt = {"update": self.update, "version": self.expect_version, "lease": self.hold_lease}[style]
        while True:
            try:
                return attempt()
            except (redfence.Conflict, redfence.Fenced):
                totals["refused"] += 1
            except (redfence.Unknown, redfence.Unavailable, redfence.LeaseLost, redfence.Busy) as error:
                self.unknown_write = self.unknown_write or getattr(error, "idempotency_key", None)
                totals["failed"] += 1
                send(self.request, event="failed")
                time.sleep(0.05)
            except redfence.Rejected as error:
                if not (self.unknown_write and error.problem.get("code") == "idempotency_key_reused"):
                    raise
                totals["found_applied"] += 1
                return

    def add_one(self, count):
        self.runs += 1
        if self.pauses:
            self.pauses = False
            send(self.request, event="paused")
            send(json.loads(sys.stdin.readline()), result="resumed")
        return count + 1

    def update(self):
        self.runs = 0
        rf.memory.update(KEY, self.add_one, idempotency_key=self.unknown_write)
        if self.runs:
            totals["refused"] += self.runs - 1
        else:
            totals["found_applied"] += 1

    def follow_the_guide(self):
        """The example handles every failure itself, and sleeps after each."""

        def sleep(seconds):
            self.runs = 0
            totals["failed"] += 1
            send(self.request, event="failed")
            time.sleep(seconds)

        REPEATED_BLOCK.run(rf, KEY, self.add_one, uuid=uuid, time=SimpleNamespace(sleep=sleep))
        totals["found_applied"] += not self.runs

    def expect_version(self):
        item = rf.memory.read(KEY)
        rf.memory.write(KEY, self.add_one(item.value), expected=item.version, idempotency_key=self.unknown_write)

    def hold_lease(self):
        lease = rf.lock(KEY, ttl=5, wait=1).acquire()
        try:
            count = rf.memory.read(KEY, lease=lease).value
            rf.memory.write(KEY, self.add_one(count), lease=lease, idempotency_key=self.unknown_write)
        finally:
            # The outcome of the write counts, and not that of the release.
            with suppress(redfence.RedfenceError):
                lease.release()


for line in sys.stdin:
    request = json.loads(line)
    for number in range(request["count"]):
        Increment(request, number == request["pause_at"]).run()
        totals["acknowledged"] += 1
    send(request, result=totals)
