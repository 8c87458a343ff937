"""Tries kazoo's Lock once, and holds it until a line arrives on standard input. Prints JSON lines.

    kazoo_lock.py HOSTS PATH [EXTRA_LOCK_PATTERN ..]
"""

import json
import sys

from kazoo.client import KazooClient


def say(event, **facts):
    print(json.dumps({"event": event, **facts}), flush=True)


hosts, path, *patterns = sys.argv[1:]
client = KazooClient(hosts, timeout=60)
client.start(timeout=60)
lock = client.Lock(path, extra_lock_patterns=patterns)
if lock.acquire(blocking=False):
    say("acquired", value=f"{path}/{lock.node}")
    sys.stdin.readline()
    lock.release()
    say("released")
else:
    say("refused")
