"""Requests to the server."""

from __future__ import annotations

import os
import socket
from collections.abc import Callable, Mapping
from functools import lru_cache, partial
from json import JSONEncoder
from typing import Any
from urllib.parse import quote, urlencode

from .._runtime.deadline import now
from .._http.endpoint import Endpoint
from .._http.exchange import TIMEOUT, Exchange, Response
from .._leases.fencing import Leases, first_loss
from .._runtime.fork import PerProcess
from .._runtime.shared_object import SharedObject
from .._leases.heartbeats import Heartbeats
from .._memory.losses import combined
from .._http.outcomes import Mutation
from ..errors import Busy, RedfenceError, Rejected, Unavailable, Unknown, _is_transient
from .queues import lane_of, slot
from .shutdown import finish_cleanup
from .waiting import complete, sleep

# How long a request is sent again after its first failure.
RETRY_FOR = 15.0

# Returns the headers that name an update's turn, and what is left of its wait.
TurnHeaders = Callable[[], Mapping[str, str]]

# The requests that name their writer.
_WRITING_PATHS = ("/v1/memory", "/v1/entries", "/v1/transactions", "/v1/tasks", "/v1/history")

_to_json = JSONEncoder(separators=(",", ":"), allow_nan=False).encode


@lru_cache(maxsize=256)
def path(*parts: str) -> str:
    """A path with these names, which may contain any character."""
    if "" in parts:
        raise Rejected("a name must not be empty")
    for part in parts:
        if not isinstance(part, str):
            raise TypeError(f"a key or a name must be a str, not a {type(part).__name__}")
    return "/v1/" + "/".join([part.replace(".", "%2E") if part in (".", "..") else quote(part, "") for part in parts])


def process_name() -> str:
    """The default name of a lock's or a claim's holder."""
    return f"{socket.gethostname()}/{os.getpid()}"


@lru_cache(maxsize=64)
def _user_agent(name: str) -> str:
    return quote(name[:200], safe="/:@", errors="replace")


class AsyncTransport(SharedObject):
    """One server, over HTTP or a Unix socket."""

    def __init__(self, url: str | None, token: str | None, verify: Any) -> None:
        self.endpoint = Endpoint(url, token, verify)
        self.heartbeats = PerProcess(partial(Heartbeats, self.endpoint))
        self.waiting: PerProcess[set[object]] = PerProcess(set)
        self.url = self.endpoint.url
        self.token = self.endpoint.token
        self.given_name: str | None = None

    @property
    def name(self) -> str:
        """How the client calls itself, as a holder and in the server's log of writes."""
        return self.given_name or process_name()

    async def call(
        self,
        method: str,
        path: str,
        *,
        json: Any = None,
        content: bytes | None = None,
        headers: Mapping[str, str] | None = None,
        params: Mapping[str, Any] | None = None,
        timeout: float = TIMEOUT,
        interrupted: Callable[[Exchange], None] = Exchange.close,
        waits: bool = False,
    ) -> Response:
        """The answer to one request, sent once. On cancellation or Ctrl-C, `interrupted` takes over the request."""
        if self.endpoint.closed:
            raise RuntimeError("the client has been closed")
        refusal = self.endpoint.refusal
        if refusal is not None and path.startswith(refusal.paths):
            raise Rejected(refusal.message)
        if json is not None:
            content, headers = _to_json(json).encode(), {"content-type": "application/json", **(headers or {})}
        if method != "GET" and path.startswith(_WRITING_PATHS):
            headers = {"user-agent": _user_agent(self.name), **(headers or {})}
        if params:
            path += "?" + urlencode({k: str(v).lower() if isinstance(v, bool) else v for k, v in params.items()})
        exchange = Exchange(self.endpoint, self.endpoint.encode(method, path, headers, content or b""), timeout)
        lane = None if waits else lane_of(method, path, headers)
        try:
            if lane is None:
                await complete(exchange)
            else:
                queued = now()
                async with slot(self.endpoint, lane):
                    self._require_answer(queued)
                    await complete(exchange)
        except BaseException:
            interrupted(exchange)
            raise
        return exchange.result()

    async def call_again(
        self,
        method: str,
        path: str,
        *,
        mutation: Mutation | None = None,
        leases: Leases | None = None,
        read_only: bool = False,
        unanswered: Callable[[], None] = lambda: None,
        in_turn: TurnHeaders | None = None,
        **request: Any,
    ) -> Response:
        """Resends a request until it is answered. Without `mutation`, repeating it must be harmless.

        Once a mutation has gone unanswered, any error that does not prove its outcome becomes `Unknown`.
        The end of one of `leases` ends the retries, except that such a mutation is resent once to learn its outcome.
        `unanswered` is called for each send that may still reach the store. A mutation `in_turn` is also resent while
        another update has priority.
        """
        if mutation is not None:
            request["headers"] = {**request.get("headers", {}), "idempotency-key": mutation.key}
        begun, pause = now(), 0.02
        until: float | None = None
        doubt: Unknown | None = None
        while True:
            is_last = first_loss(leases) is not None
            try:
                if in_turn:
                    request["headers"].update(in_turn())
                return await self.call(method, path, **request)
            except RedfenceError as error:
                if in_turn and isinstance(error, Busy):
                    continue
                if _is_transient(error):
                    unanswered()
                if mutation and not doubt and isinstance(error, Unknown):
                    doubt, is_last = error, False
                until = until or now() + RETRY_FOR
                if _is_transient(error) and not is_last and now() + pause <= until:
                    await sleep(pause)
                    pause = min(pause * 2, 1.0)
                    if doubt or not first_loss(leases):
                        continue
                failure = error
                if isinstance(error, Unknown) and (read_only or method == "GET"):
                    failure = Unavailable(str(error), error.problem)
                if _is_transient(error) and (loss := first_loss(leases)):
                    failure = combined(loss, failure, leases)
                # This is never a `LeaseLost`, whose handlers may assume that nothing was written.
                if doubt and mutation and not mutation.is_final(error, now() - begun):
                    raise mutation.unknown(doubt, failure) from failure
                if failure is error:
                    raise
                raise failure from error
            except BaseException:
                unanswered()
                raise

    def _require_answer(self, queued: float) -> None:
        """Fails a request that was `queued` behind unanswered ones, so that each does not add a timeout of its own."""
        if now() - max(queued, self.endpoint.last_answer or queued) > TIMEOUT:
            raise Unavailable(f"{self.endpoint.label} does not answer earlier requests")

    async def aclose(self) -> None:
        """Closes all connections of this process, and stops extending its leases."""
        try:
            await finish_cleanup(self.endpoint)
        finally:
            self.endpoint.close()
