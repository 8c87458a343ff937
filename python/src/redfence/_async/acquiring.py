"""The requests of one acquisition."""

from __future__ import annotations

from .._deadline import now
from .._exchange import TIMEOUT, Response
from .._grant import Wanted
from .._nesting import Nesting
from ..errors import Busy, RedfenceError
from .queues import acquire_slot
from .transport import AsyncTransport
from .waiting import sleep


async def request(transport: AsyncTransport, wanted: Wanted, names: list[Nesting]) -> tuple[float, Response]:
    """Repeats the request until it is granted or the wait is over. Returns when it was sent, and its response."""
    withdraw = transport.heartbeats.get().withdraw
    while True:
        # A nested call still asks once: the outer lease may have been lost without notice.
        nested = any(name.is_deadlock() for name in names)
        admission, may_wait = acquire_slot(transport.endpoint, names[0].resource)
        queued = now()
        try:
            async with admission:
                transport._require_answer(queued)
                if wanted.waits and transport.endpoint.last_answer is None:
                    await _greet(transport)
                body, wait = wanted.request(may_wait and not nested)
                sent = now()
                return sent, await transport.call(
                    "POST", wanted.path, json=body, headers=wanted.headers, timeout=wait + TIMEOUT, interrupted=withdraw
                )
        except RedfenceError as error:
            pause = wanted.pause_after(error, transport.endpoint.last_answer is not None)
            if isinstance(error, Busy) and (pause is None or nested):
                for name in names:
                    if (pause is None or name.is_deadlock()) and (own := name.explain(error)):
                        raise own from None
            if pause is None:
                raise
        await sleep(pause)


async def _greet(transport: AsyncTransport) -> None:
    """Obtains a first answer. Without one, a server that dies during the wait would look like a wrong address."""
    try:
        await transport.call("GET", "/healthz")
    except RedfenceError:
        if transport.endpoint.last_answer is None:
            raise
