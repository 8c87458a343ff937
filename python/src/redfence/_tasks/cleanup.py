"""Finishes the budget and task calls that a cancellation or Ctrl-C has interrupted, and frees a task's locks.

Each runs in a thread that the interpreter waits for at its exit, so a second cancellation cannot stop it.
"""

from __future__ import annotations

import json
import logging
import os
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any

from .._http import outcomes
from .._http.endpoint import Endpoint
from .._http.exchange import Exchange, Response
from .._sync.waiting import complete
from ..errors import RedfenceError, _is_transient

# The pauses before the repetitions of one request.
PAUSES = (0.1, 1.0)

# How long one request may take. The exit of the process waits for it.
TIMEOUT = 5.0

GIVE_BACK_THREAD = "redfence give-back"

log = logging.getLogger("redfence")

_running: dict[threading.Thread, Endpoint] = {}


def send(endpoint: Endpoint, target: str, body: Mapping[str, Any], key: str | None = None) -> None:
    """Sends a request in the background."""
    _start(endpoint, lambda: _post(endpoint, target, body, outcomes.checked(key)))


def release(endpoint: Endpoint, lease_path: str) -> None:
    """Tries once to release a lease in the background."""
    _start(endpoint, lambda: _exchange(endpoint, endpoint.encode("DELETE", lease_path)))


def give_back(endpoint: Endpoint, target: str, body: Mapping[str, Any]) -> None:
    """Ends a claim in the background, after the refunds and settlements that its end would turn into full charges."""
    earlier = [thread for thread in running(endpoint) if thread.name != GIVE_BACK_THREAD]

    def finish() -> None:
        for thread in earlier:
            thread.join()
        _post(endpoint, target, body, outcomes.checked(None))

    _start(endpoint, finish, GIVE_BACK_THREAD)


def withdraw_reservation(endpoint: Endpoint, budget: str, body: Mapping[str, Any], key: str) -> None:
    """Refunds the reservation of an interrupted request, if it was made. `budget` is the budget's path."""

    def withdraw() -> None:
        missing_reservation = {"reservation": {"id": "", "amount": 0}, "spent": 0}
        if _was_applied(endpoint, f"{budget}/settle", missing_reservation, key):
            # The repetition returns the first result.
            reservation = _post(endpoint, f"{budget}/reserve", body, key).json()
            _post(endpoint, f"{budget}/settle", {"reservation": reservation, "spent": 0}, outcomes.checked(None))

    _start(endpoint, withdraw)


def withdraw_claim(endpoint: Endpoint, queue: str, body: Mapping[str, Any], key: str) -> None:
    """Gives back the task of an interrupted request, if it was claimed. `queue` is the queue's path."""

    def withdraw() -> None:
        missing_task = {"task": os.urandom(16).hex()}
        if _was_applied(endpoint, f"{queue}/retry", missing_task, key):
            # The repetition returns the first result.
            claimed = _post(endpoint, f"{queue}/claim", body, key).json()
            back = {"task": claimed["task"], "number": claimed["number"], "interrupted": True}
            _post(endpoint, f"{queue}/give-back", back, outcomes.checked(None))

    _start(endpoint, withdraw)


def running(endpoint: Endpoint) -> list[threading.Thread]:
    """The threads that still clean up for this client."""
    return [thread for thread, own in _running.copy().items() if own is endpoint and thread.is_alive()]


def _was_applied(endpoint: Endpoint, target: str, probe: Mapping[str, Any], key: str) -> bool:
    """Whether an interrupted request was applied under this idempotency key.

    No route reads a receipt, and repeating the request could apply it. So this sends a probe under the same key:
    another request, which changes nothing. It is refused as a reuse if the first was applied. Otherwise it uses the key
    up, so that the first is refused if it still arrives.
    """
    try:
        _post(endpoint, target, probe, key)
    except RedfenceError as error:
        if _is_transient(error):
            raise
        return outcomes.is_reuse(error)
    return False


def _start(endpoint: Endpoint, work: Callable[[], object], name: str = "redfence cleanup") -> None:
    def run() -> None:
        try:
            work()
        except RedfenceError as error:
            # A refusal leaves nothing to clean up.
            log.log(logging.WARNING if _is_transient(error) else logging.DEBUG, "cannot clean up a call: %s", error)
        finally:
            del _running[thread]

    thread = threading.Thread(target=run, name=name, daemon=False)
    _running[thread] = endpoint
    try:
        thread.start()
    except RuntimeError:
        # The interpreter is shutting down.
        run()


def _post(endpoint: Endpoint, target: str, body: Mapping[str, Any], key: str) -> Response:
    headers = {"content-type": "application/json", "idempotency-key": key}
    request = endpoint.encode("POST", target, headers, json.dumps(body).encode())
    for pause in PAUSES:
        try:
            return _exchange(endpoint, request)
        except RedfenceError as error:
            if not _is_transient(error):
                raise
        time.sleep(pause)
    return _exchange(endpoint, request)


def _exchange(endpoint: Endpoint, request: bytes) -> Response:
    exchange = Exchange(endpoint, request, TIMEOUT)
    complete(exchange)
    return exchange.result()
