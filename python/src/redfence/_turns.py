"""The queue of one client's updates of a key. It only saves work: every write still checks its version."""

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from weakref import WeakValueDictionary

from ._deadline import now
from ._grant import Grant
from ._overruns import IN_TIME, UNBLOCKED, Overruns

# When one turn lasts longer than this, the others go ahead: its function may be waiting for them.
LONGEST_TURN = 1.0

_enclosing: ContextVar[tuple[Turn, ...]] = ContextVar("redfence_updates", default=())

# The turns of all clients that have a lease.
_locking: set[Turn] = set()


class _Queue:
    """Takes no mutex, because the garbage collector can end a turn at any point in any thread."""

    def __init__(self) -> None:
        self.turns: list[Turn] = []
        self.moved = now()


class Turn:
    """One update's entry in a queue."""

    def __init__(self, queue: _Queue, wake: Callable[[], object]) -> None:
        self._queue = queue
        self.wake = wake
        self.thread = threading.get_ident()
        self.lease: Grant | None = None
        """The lease that the update acquired without being asked to."""

    def hold(self, lease: Grant | None) -> None:
        """Sets `lease`."""
        self.lease = lease
        (_locking.discard if lease is None else _locking.add)(self)

    def waits_for_caller(self, blocking: bool) -> bool:
        """Whether the caller runs inside this update's function, or blocks its thread."""
        return self in _enclosing.get() or (blocking and self.thread == threading.get_ident())

    def delay(self) -> float:
        """How much longer to wait, unless the queue moves."""
        return 0.0 if self._queue.turns[0] is self else self._queue.moved + LONGEST_TURN - now()

    @contextmanager
    def computing(self) -> Iterator[None]:
        """Surrounds the update's function."""
        token = _enclosing.set((*_enclosing.get(), self))
        try:
            yield
        finally:
            # An abandoned coroutine is closed in another context.
            with suppress(ValueError):
                _enclosing.reset(token)


class Turns:
    """The queues by lock name."""

    def __init__(self) -> None:
        self._queues: WeakValueDictionary[str, _Queue] = WeakValueDictionary()
        self.overruns = Overruns()

    @contextmanager
    def join(self, name: str, wake: Callable[[], object]) -> Iterator[Turn]:
        """Queues an update. `wake` is called, from any thread, when it has become the first."""
        queue = self._queues.setdefault(name, _Queue())
        turn = Turn(queue, wake)
        if not queue.turns:
            queue.moved = now()
        try:
            queue.turns.append(turn)
            yield turn
        finally:
            if queue.turns[0] is turn:
                self.overruns.note(name, IN_TIME if now() - queue.moved < LONGEST_TURN else UNBLOCKED)
                queue.moved = now()
            queue.turns.remove(turn)
            for first in queue.turns[:1]:
                first.wake()

    def held_up(self, name: str, blocking: bool) -> list[Turn]:
        """The updates of one key that wait for the caller."""
        queue = self._queues.get(name)
        if queue is None or not (blocking or is_nested()):
            return []
        return [turn for turn in queue.turns.copy() if turn.waits_for_caller(blocking)]


def is_nested() -> bool:
    """Whether the caller runs inside the function of an update that has not ended."""
    return any(turn in turn._queue.turns for turn in _enclosing.get())


def end_turns_before(wait: float) -> None:
    """Lets others go ahead of the updates that enclose the caller, if its wait might not outlast their turns."""
    for turn in _enclosing.get() if wait < 2 * LONGEST_TURN else ():
        if (turns := turn._queue.turns.copy())[:1] == [turn]:
            turn._queue.moved = -math.inf
            for other in turns[1:]:
                other.wake()


def leases_held_up(blocking: bool) -> list[Grant]:
    """The leases of the updates that wait for the caller, on any key and through any client."""
    leases = [turn.lease for turn in _locking.copy() if turn.waits_for_caller(blocking)]
    return [lease for lease in leases if lease is not None and lease.held]
