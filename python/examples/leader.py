"""One process of several does the work, and another takes over when it dies: start it in two terminals.

    REDFENCE_NODES=redis://10.0.0.1:6379,.. redfence serve &
    python examples/leader.py
"""

from __future__ import annotations

import os
import time

import redfence


def work(term: redfence.Lease) -> None:
    """Runs in each term of this process."""
    print(f"{os.getpid()} leads, with token {term.token}", flush=True)
    while term.held:
        # Everything that it writes elsewhere carries the token: an old leader may still be at work.
        time.sleep(1)
    print(f"{os.getpid()} leads no longer: {term.lost_reason}", flush=True)


def main() -> None:
    """Waits until it is the leader, and campaigns again after each loss."""
    with redfence.Client() as rf:
        print(f"{os.getpid()} is ready to take over", flush=True)
        rf.election("leader/reports", ttl=5).lead(work, value=rf.name)


if __name__ == "__main__":
    main()
