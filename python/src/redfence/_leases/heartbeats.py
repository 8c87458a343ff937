"""The thread that renews a client's leases and the keys of its updates, and cleans up after interrupted calls.

Requests overlap, so a slow one delays no other lease. Callers never wait for a mutex here, because
a finalizer or a signal handler can release a lease at any point in any thread.
"""

from __future__ import annotations

import json
import logging
import math
import socket
import sys
import threading
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from .._http.endpoint import Endpoint
from .._http.exchange import TIMEOUT, Exchange
from .._http.polling import ready
from .._runtime.deadline import now
from .._runtime.fork import this_process
from ..errors import LeaseLost, RedfenceError, _is_transient
from .collector import collector
from .held_keys import HeldKeys
from .tenure import Tenure, lease_path

MAX_CONCURRENT_HEARTBEATS = 32

# The longest sleep. A lease whose first heartbeat is due later than this need not wake the thread.
TICK = 1.0

# How long the response to a heartbeat still counts after another has been sent.
LATE_RESPONSE_TIMEOUT = 30.0

log = logging.getLogger("redfence")


@dataclass
class _Job:
    exchange: Exchange
    done: Callable[[Exchange], object]
    expiry: float = math.inf
    heartbeat: tuple[Tenure, float] | None = None
    """The lease and the time of sending, for a heartbeat that is not overdue."""


class _Alarm(socket.socket):
    """Closes without a ResourceWarning, also during interpreter shutdown, when `weakref.finalize` no longer runs."""

    def __del__(self) -> None:
        self.close()


class Heartbeats:
    """The thread starts on demand, and ends at the first tick that finds it idle."""

    def __init__(self, endpoint: Endpoint) -> None:
        self.tenures: set[Tenure] = set()
        self._kept: set[Tenure] = set()
        self._updates: set[HeldKeys] = set()
        self._endpoint = endpoint
        self._process = this_process()
        self._running = threading.Lock()
        self._alarms: list[tuple[socket.socket, socket.socket]] = []
        self._inbox: deque[_Job] = deque()
        self._next_scan = math.inf
        self._used = False
        # Only the thread uses these.
        self._due: deque[Tenure] = deque()
        self._jobs: dict[int, _Job] = {}
        self._in_flight = 0

    def watch(self, tenure: Tenure) -> None:
        """Extends a lease until it ends. Call this again after enabling its renewal, or limiting its hold."""
        self._used = True
        self.tenures.add(tenure)
        if min(tenure.due, tenure.hold_until) < self._next_scan:
            self._wake()

    def renew(self, held: HeldKeys, until: float) -> None:
        """Renews an update's keys until that time, or until `forget`."""
        held.until = until
        held.schedule()
        self._used = True
        self._updates.add(held)
        if held.due < self._next_scan:
            self._wake()

    def forget(self, held: HeldKeys) -> None:
        """Stops renewing an update's keys."""
        held.has_ended = True
        self._updates.discard(held)

    def give_up(self, paths: list[str], headers: Mapping[str, str]) -> None:
        """Tries once to free an update's keys or locks in the background, one after another."""

        def go_on(previous: Exchange) -> None:
            try:
                previous.result()
            except RedfenceError as error:
                if _is_transient(error):
                    return
            self.give_up(paths[1:], headers)

        if paths and not self._endpoint.closed:
            self._submit(_Job(Exchange(self._endpoint, self._endpoint.encode("DELETE", paths[0], headers)), go_on))

    def withdraw(self, acquire: Exchange) -> None:
        """Takes over an interrupted acquire, and releases the lock if it was granted nonetheless."""
        if acquire.sent:
            acquire.withdraw()
            self._submit(_Job(acquire, self._release_late_grant))
        else:
            acquire.close()

    def release(self, path: str) -> None:
        """Tries once to release a lease in the background."""
        self._submit(_Job(Exchange(self._endpoint, self._endpoint.encode("DELETE", path)), Exchange.close))

    def release_after_hold(self, tenure: Tenure) -> None:
        """The same at the end of its minimum hold. If the client is closed by then, the lease expires instead."""
        self._kept.add(tenure)
        self._wake()

    def release_all(self, answer: Mapping[str, Any]) -> None:
        """The same for every lease in the response to an acquire."""
        for grant in answer.get("leases", [answer]):
            self.release(lease_path(grant["lease_id"]))

    def _release_late_grant(self, acquire: Exchange) -> None:
        with suppress(RedfenceError):
            self.release_all(acquire.result().json())

    def _submit(self, job: _Job) -> None:
        self._inbox.append(job)
        self._wake()

    def _wake(self) -> None:
        # Racing callers can each add an alarm and start a thread. Only the first of each is used.
        if not self._alarms:
            self._alarms.append(self._new_alarm())
            self._endpoint.reserve()
            _warn_of_gevent()
        alarm, trigger = self._alarms[0]
        with suppress(BlockingIOError):
            trigger.send(b"!")
        if not self._running.locked():
            threading.Thread(target=self._run, args=[alarm], name="redfence", daemon=True).start()

    def _new_alarm(self) -> tuple[socket.socket, socket.socket]:
        alarm, trigger = (_Alarm(fileno=end.detach()) for end in socket.socketpair())
        for end in alarm, trigger:
            end.setblocking(False)
        return alarm, trigger

    def _run(self, alarm: socket.socket) -> None:
        # Check again after releasing: a caller that added work just before found the thread still running.
        while self._process == this_process() and self._has_work() and self._running.acquire(blocking=False):
            try:
                self._scan()
                while self._has_work():
                    self._turn(alarm)
                    if self._process != this_process():
                        return
            finally:
                self._next_scan = math.inf
                self._running.release()

    def _has_work(self) -> bool:
        has_timers = self.tenures or self._kept or self._updates
        return bool(self._used or has_timers or self._inbox or self._jobs or self._in_flight)

    def _turn(self, alarm: socket.socket) -> None:
        while self._inbox:
            self._advance(self._inbox.popleft())
        while self._due and self._in_flight < MAX_CONCURRENT_HEARTBEATS:
            self._send(self._due.popleft())
        waiting = {descriptor: job.exchange.need == "write" for descriptor, job in self._jobs.items()}
        until = min([self._next_scan, *(job.expiry for job in self._jobs.values())])
        active = set(ready({alarm.fileno(): False, **waiting}, until - now()))
        # Under gevent this thread is a greenlet, which survives a fork.
        if self._process != this_process():
            return
        for descriptor, job in list(self._jobs.items()):
            if descriptor in active or job.expiry <= now():
                del self._jobs[descriptor]
                if descriptor not in active and job.heartbeat and job.exchange.need == "read":
                    self._jobs[descriptor] = self._await_late_response(job.exchange, *job.heartbeat)
                else:
                    self._advance(job, timed_out=descriptor not in active)
        if alarm.fileno() in active:
            alarm.recv(4096)
            self._scan()
        elif self._next_scan <= now():
            self._used = False
            self._scan()

    def _scan(self) -> None:
        """Queues the heartbeats and releases that are due, and ends the leases that have expired."""
        # A lease that is added during the scan must wake the thread again.
        self._next_scan = math.inf
        time = now()
        earliest = time + TICK
        for tenure in self._kept.copy():
            if self._endpoint.closed:
                self._kept.discard(tenure)
            elif tenure.is_kept():
                earliest = min(earliest, tenure.keep_until)
            else:
                self._kept.discard(tenure)
                self.release(tenure.path)
        for tenure in self.tenures.copy():
            if tenure.ended():
                self.tenures.discard(tenure)
                continue
            earliest = min(earliest, tenure.deadline.until, tenure.hold_until)
            if not tenure.is_renewed() or self._endpoint.closed:
                continue
            # Sending slightly early lets many leases share one scan.
            if tenure.due - time <= tenure.deadline.pause(failed=True) / 4:
                tenure.due = math.inf
                self._due.append(tenure)
            earliest = min(earliest, tenure.due)
        for held in self._updates.copy():
            if self._endpoint.closed:
                self._updates.discard(held)
            elif held.is_renewed():
                if held.due <= time:
                    self._send_renewal(held)
                earliest = min(earliest, held.due)
        self._next_scan = earliest

    def _send_renewal(self, held: HeldKeys) -> None:
        held.due = math.inf
        held.schedule()
        paths = list(held.paths.values())

        def finish(renewal: Exchange) -> None:
            held.answered_at = now()
            try:
                renewal.result()
            except RedfenceError as error:
                log.debug("an update's keys were not renewed: %r", error)
            # A renewal that arrives after the end of its call reserves the keys again.
            if held.has_ended:
                self.give_up(paths, held.headers)

        self._advance(_Job(Exchange(self._endpoint, held.renewal(self._endpoint)), finish))

    def _send(self, tenure: Tenure) -> None:
        if tenure.abandoned() and not tenure.ended():
            log.warning("the lease on %r was dropped without release() and is left to expire", tenure.resource)
            tenure.end("expired")
        if tenure.ended():
            return
        if not tenure.warned and tenure.orphaned():
            tenure.warned = True
            log.warning(
                "the lease on %r was dropped without release() and stays held; keep a reference to it, "
                "or pass expire_if_dropped=True to let it expire",
                tenure.resource,
            )
        if tenure.in_generator:
            collector.get().request()
        # Leave time for another attempt if this connection has silently died.
        timeout = min(TIMEOUT, max(TICK, tenure.deadline.remaining() / 2))
        body = json.dumps(tenure.renewal).encode() if tenure.renewal else b""
        headers = {"content-type": "application/json"} if body else None
        request = self._endpoint.encode("POST", f"{tenure.path}/heartbeat", headers, body)
        exchange = Exchange(self._endpoint, request, timeout, reserved=True)
        self._in_flight += 1
        sent = now()
        self._advance(_Job(exchange, partial(self._finish, tenure, sent), heartbeat=(tenure, sent)))

    def _finish(self, tenure: Tenure, sent: float, heartbeat: Exchange) -> None:
        self._schedule_next(tenure, sent, failed=not self._record(tenure, sent, heartbeat))

    def _await_late_response(self, heartbeat: Exchange, tenure: Tenure, sent: float) -> _Job:
        """The server may only be slow, so the next heartbeat does not replace this one."""
        tenure.overdue_heartbeats += 1
        self._schedule_next(tenure, sent, failed=True)
        expiry = now() + min(tenure.deadline.remaining(), LATE_RESPONSE_TIMEOUT)
        return _Job(heartbeat, partial(self._finish_late, tenure, sent), expiry)

    def _finish_late(self, tenure: Tenure, sent: float, heartbeat: Exchange) -> None:
        self._record(tenure, sent, heartbeat)
        tenure.overdue_heartbeats -= 1

    def _record(self, tenure: Tenure, sent: float, heartbeat: Exchange) -> bool:
        """Returns whether the lease was extended."""
        self._endpoint.reserve()
        try:
            tenure.deadline.extend(sent, heartbeat.result().json())
            return True
        except LeaseLost as error:
            tenure.end(tenure.ended() or error.reason)
        except (RedfenceError, KeyError, TypeError) as error:
            log.info("a heartbeat for %r failed: %r", tenure.resource, error)
        return False

    def _schedule_next(self, tenure: Tenure, sent: float, failed: bool) -> None:
        self._in_flight -= 1
        # The validity counts from the sending, and so does the third of it after which the next is due.
        head_start = 0.0 if failed else (now() - sent) * 2 / 3
        tenure.due = now() + max(0.01, tenure.deadline.pause(failed) - head_start)
        self._next_scan = min(self._next_scan, tenure.due)

    def _advance(self, job: _Job, timed_out: bool = False) -> None:
        job.exchange.advance(timed_out)
        if job.exchange.need is None:
            job.done(job.exchange)
        elif job.exchange.need == "lookup":
            try:
                threading.Thread(target=self._look_up, args=[job], name="redfence lookup", daemon=True).start()
            except RuntimeError:
                self._look_up(job)
        else:
            job.expiry = now() + job.exchange.timeout
            self._jobs[job.exchange.fileno()] = job

    def _look_up(self, job: _Job) -> None:
        try:
            job.exchange.look_up()
        finally:
            self._submit(job)


@cache
def _warn_of_gevent() -> None:
    monkey = sys.modules.get("gevent.monkey")
    if monkey is not None and monkey.is_module_patched("threading"):
        log.warning(
            "gevent runs the renewal of leases as a greenlet, so any task that blocks in C, such as a psycopg2 query, "
            "can cost a lock or a claim; use a TTL of twice the longest such call, or a pool of threads"
        )
