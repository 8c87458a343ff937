"""A wait for a task or a budget, as a series of requests that wait in the server."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

from .._http import outcomes, wait_checks
from .._http.exchange import TIMEOUT, Response
from .._leases.arguments import check_wait
from .._leases.grant import milliseconds
from .._runtime.deadline import now
from ..errors import Rejected
from .transport import Transport
from .waiting import sleep

# A request is resent for 15 s after its first failure, and most of that must be left for another failure.
LONGEST_REQUEST = 5.0

# A worker goes on after such an error, so it can make fewer and longer requests.
LONGEST_WORKER_REQUEST = 25.0

# Each waiting request has a connection. A client's further waiters poll.
MAX_WAITING = 32
POLL = 1.0


class LongPoll:
    """One call that waits for `wait` seconds; `None` has no limit.

    A worker waits again and again, so it needs no last request. It passes `check`, which ends the wait by raising.
    """

    def __init__(
        self,
        transport: Transport,
        wait: float | None,
        idempotency_key: str | None,
        check: Callable[[], None] | None = None,
    ) -> None:
        check_wait(wait)
        self._until = math.inf if wait is None else now() + milliseconds("wait", wait) / 1000
        if idempotency_key is not None and wait != 0:
            raise Rejected("wait cannot be combined with idempotency_key, which repeats the first result")
        self._transport = transport
        self._key = idempotency_key
        self.has_callers_key = idempotency_key is not None
        self._check = check
        self._pause = 0.02
        self.sent = now()
        self.is_last = wait == 0
        """Whether the time is over, so that no request follows the next one."""

    def send(self, target: str, body: dict[str, Any], withdraw: Callable[[str], None]) -> Response:
        """Sends the next request. If that is interrupted, `withdraw` gets its idempotency key."""
        mutation = outcomes.recipe(self._key)
        self.sent, waiting = now(), self._transport.waiting.get()
        longest = LONGEST_REQUEST if self._check is None else LONGEST_WORKER_REQUEST
        wait = 0.0 if len(waiting) >= MAX_WAITING else max(0.0, min(self._until - self.sent, longest))
        if self._key is None:
            body = {**body, "wait_ms": math.ceil(wait * 1000)}
        try:
            if wait:
                waiting.add(self)
            with wait_checks.checking(self._check):
                return self._transport.call_again(
                    "POST", target, json=body, mutation=mutation, timeout=TIMEOUT + wait, waits=wait > 0
                )
        except BaseException as error:
            # A caller with a key of its own can repeat the call, and must then find what it was granted.
            if not isinstance(error, Exception) and self._key is None:
                withdraw(mutation.key)
            raise
        finally:
            waiting.discard(self)

    def continues(self) -> bool:
        """Whether to send another request. Pauses first if the server has not waited."""
        if self.is_last:
            return False
        self._pause = min(2 * self._pause, POLL)
        sleep(max(0.0, min(self.sent + self._pause, self._until) - now()))
        self.sent = now()
        self.is_last = self.sent >= self._until
        if self._check is None:
            return True
        self._check()
        return not self.is_last
