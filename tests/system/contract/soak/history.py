"""The calls of all processes. Each line of their common file sets some fields of one call."""

import json
import os
import time
import uuid
from contextlib import contextmanager
from dataclasses import dataclass, field, fields
from math import inf

import redfence


@dataclass
class Call:
    """Times are those of the monotonic clock, which all processes share."""

    id: str = ""
    # "update", "hold" (the block of a lease), "run" (of a worker's function), "add", "loop", "fault" or "crash".
    kind: str = ""
    # The process. For a fault, the process that it meets, if that is a client.
    client: str = ""
    # The program, lock, task or fault.
    name: str = ""
    begin: float = 0
    end: float = inf
    # "ok", "refused" if the call says that it has changed nothing, or else "unknown".
    outcome: str = "unknown"
    error: str = ""
    is_loss: bool = False

    # An update appends its mark to each key. Its repetitions have the same mark.
    keys: list[str] = field(default_factory=list)
    mark: str = ""
    lease: str = ""
    runs: int = 0
    seconds: float = 0
    hangs: bool = False
    missed_locks: bool = False

    # The start and the end of a block, and the lease's deadline. That equals `left` if the lease had expired.
    granted: float = inf
    left: float = inf
    deadline: float = 0
    ttl: float = 0

    attempt: int = 0
    cost: int = 0
    is_unpriced: bool = False

    def overlaps(self, begin, end):
        return self.begin <= end and begin <= self.end

    def describe(self, origin):
        default = Call()
        values = {each.name: getattr(self, each.name) for each in fields(self)}
        shown = {name: value for name, value in values.items() if value != getattr(default, name)}
        times = {name: round(shown[name] - origin, 2) for name in shown.keys() & TIMES}
        return " ".join(f"{name}={value}" for name, value in (shown | times).items())


TIMES = {"begin", "end", "granted", "left", "deadline"}


class Mistake(Exception):
    """The error of the user's own code."""


class Recorder:
    def __init__(self, path, client):
        self._file = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        self._client = client

    @contextmanager
    def call(self, kind, name, **values):
        """Yields a function that records further fields."""
        call_id = uuid.uuid4().hex[:10]

        def note(**values):
            os.write(self._file, json.dumps({"id": call_id, **values}).encode() + b"\n")

        note(**{"client": self._client, **values}, kind=kind, name=name, begin=time.monotonic())
        try:
            yield note
        except BaseException as error:
            is_refusal = isinstance(error, (redfence.RedfenceError, Mistake))
            outcome = "refused" if is_refusal and not isinstance(error, redfence.Unknown) else "unknown"
            is_loss = isinstance(error, redfence.LeaseLost)
            note(end=time.monotonic(), outcome=outcome, error=f"{type(error).__name__}: {error}"[:200], is_loss=is_loss)
            raise
        note(end=time.monotonic(), outcome="ok")


@dataclass
class History:
    calls: dict[str, Call] = field(default_factory=dict)
    # When the faults had stopped, when their effects must have ended, and until when all clients kept working.
    healed: float = inf
    calm: float = inf
    stopped: float = inf
    # What the witness finds at the end.
    values: dict[str, list[str]] = field(default_factory=dict)
    held_locks: set[str] = field(default_factory=set)
    charged: int = 0
    # How many tasks all workers can have claimed at once.
    concurrency: int = 1
    _offset: int = 0

    def read(self, path):
        """Adds the whole lines that are new."""
        with open(path, "rb") as file:
            file.seek(self._offset)
            *lines, _ = file.read().split(b"\n")
        for line in lines:
            self._offset += len(line) + 1
            values = json.loads(line)
            vars(self.calls.setdefault(values["id"], Call())).update(values)

    def of(self, *kinds):
        return [call for call in self.calls.values() if call.kind in kinds]

    def faults(self, begin, end, *names, client=None):
        """Those in this time. With `client`, it omits the faults of the other clients."""
        faults = [fault for fault in self.of("fault") if fault.overlaps(begin, end)]
        faults = [fault for fault in faults if client is None or fault.client in ("", client)]
        return [fault for fault in faults if not names or fault.name in names]
