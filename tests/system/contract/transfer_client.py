"""One process of test_transfers.py, which runs the guide's `transfer`. It answers as program/main.rs does."""

import json
import sys
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace

from harness import guides

import redfence
from redfence._sync import transport

# The client resends a request only briefly, so that a short fault also reaches the guide's own retries.
transport.RETRY_FOR = 0.2

rf = redfence.Client(sys.argv[1])
totals = Counter()


def send(**message):
    print(json.dumps({"id": request["id"], **message}), flush=True)


def observed_update(keys, change, **options):
    """`update_all`, which also counts what happens to it."""
    runs = []
    try:
        result = rf.memory.update_all(keys, lambda values: runs.append(1) or change(values), **options)
    except redfence.RedfenceError as error:
        totals[type(error).__name__] += 1
        send(event="failed")
        raise
    totals.update(acknowledged=1, found_applied=int(not runs), conflicts=len(runs[1:]))
    return result


def deposit(account, amount, lock):
    deposit_id = uuid.uuid4().hex
    while True:
        try:
            return rf.memory.update(account, lambda balance: balance + amount, lock=lock, idempotency_key=deposit_id)
        except (redfence.Unknown, redfence.Unavailable, redfence.LeaseLost, redfence.Busy):
            time.sleep(0.1)


observed = SimpleNamespace(memory=SimpleNamespace(update_all=observed_update))
transfer = guides.function("docs/guides/memory.md", "transfer", rf=observed, redfence=redfence)

for line in sys.stdin:
    request = json.loads(line)
    with ThreadPoolExecutor(1) as pool:
        deposits = [pool.submit(deposit, *arguments) for arguments in request["deposits"]]
        for arguments in request["transfers"]:
            transfer(*arguments)
        for pending in deposits:
            pending.result()
    send(result=totals)
