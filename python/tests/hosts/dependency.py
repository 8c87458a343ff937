"""A FastAPI handler whose lock is in a dependency. FastAPI runs both in a pool, as separate jobs."""

import os
import signal

from fastapi import Depends, FastAPI

import redfence

app = FastAPI()
rf = redfence.Client()
KEY = os.environ["KEY"]


def locked():
    with rf.lock(KEY, ttl=2):
        yield


@app.post("/count", dependencies=[Depends(locked)])
def count(freezes: bool):
    old = rf.memory.get(KEY, 0)
    if freezes:
        rf.memory.write(f"{KEY}/frozen", os.getpid())
        signal.raise_signal(signal.SIGSTOP)
    return rf.memory.write(KEY, old + 1)
