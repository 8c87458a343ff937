"""The requests of one acquisition."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

import logging
from typing import Any

from .._http.exchange import TIMEOUT, Response
from .._leases.fencing import first_loss
from .._leases.grant import Wanted
from .._leases.nesting import Nesting, stops_holder
from .._leases.tenure import lease_path
from .._memory.losses import combined
from .._runtime.deadline import DRIFT_ALLOWANCE, now
from ..errors import Busy, RedfenceError, _is_transient
from .queues import acquire_slot
from .transport import Transport
from .waiting import sleep, stopped_loop

log = logging.getLogger("redfence")


def request(transport: Transport, wanted: Wanted, names: list[Nesting]) -> tuple[float, Response]:
    """Repeats the request until it is granted or the wait is over. Returns when it was sent, and its response."""
    withdraw = transport.heartbeats.get().withdraw
    loop = stopped_loop()
    warned = False
    while True:
        # A nested call still asks once: the outer lease may have been lost without notice.
        stopped = [name for name in names if name.waits_for_task_of(loop)] if loop else []
        nested = bool(stopped) or any(map(Nesting.is_deadlock, names))
        admission, may_wait = acquire_slot(transport.endpoint, names[0].resource)
        queued = now()
        try:
            with admission:
                transport._require_answer(queued)
                body, wait = wanted.request(may_wait and not nested)
                sent = now()
                return sent, transport.call(
                    "POST", wanted.path, json=body, headers=wanted.headers, timeout=wait + TIMEOUT, interrupted=withdraw
                )
        except RedfenceError as error:
            if _is_transient(error) and (loss := first_loss(wanted.leases)):
                raise combined(loss, error, wanted.leases) from error
            has_answered = transport.endpoint.last_answer is not None
            pause = wanted.pause_after(error, has_answered or wanted.awaits_server)
            if isinstance(error, Busy) and stopped and pause is not None:
                raise stops_holder(stopped[0].resource, error.problem) from None
            if isinstance(error, Busy) and (pause is None or nested):
                for name in names:
                    if (pause is None or name.is_deadlock()) and (own := name.explain(error)):
                        raise own from None
            if pause is None:
                raise
            if not has_answered and not warned:
                warned = True
                log.warning("waiting for a server to acquire %r: %s", names[0].resource, error)
        sleep(pause)


def refreshed(transport: Transport, sent: float, grant: dict[str, Any]) -> tuple[float, dict[str, Any]]:
    """A grant and when it was asked for. After a long wait, whose drift allowance shortens it, those of a heartbeat."""
    if grant["elapsed_ms"] * DRIFT_ALLOWANCE <= grant["validity_ms"] / 10:
        return sent, grant
    sent_again = now()
    try:
        answer = transport.call("POST", f"{lease_path(grant['lease_id'])}/heartbeat")
    except RedfenceError as error:
        # The next heartbeat is due soon, and reports a loss.
        log.info("the first heartbeat of token %s failed: %r", grant["token"], error)
        return sent, grant
    return sent_again, {**grant, **answer.json()}
