"""The queue of one client's updates of a key. It only saves work: every write still checks its version."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from weakref import WeakValueDictionary

from ._deadline import now
from ._grant import Grant

# When one turn lasts longer than this, the others go ahead: its function may be waiting for them.
LONGEST_TURN = 1.0

_enclosing: ContextVar[tuple[Turn, ...]] = ContextVar("redfence_updates", default=())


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
                queue.moved = now()
            queue.turns.remove(turn)
            for first in queue.turns[:1]:
                first.wake()

    def held_up(self, name: str, blocking: bool) -> list[Turn]:
        """The updates that wait for the caller, which runs inside their function or blocks their thread."""
        queue, enclosing = self._queues.get(name), _enclosing.get()
        if queue is None or not (blocking or enclosing):
            return []
        thread = threading.get_ident() if blocking else None
        return [turn for turn in queue.turns.copy() if turn in enclosing or turn.thread == thread]
