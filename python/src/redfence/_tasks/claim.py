"""What blocking and async claims have in common: a claim is a lease whose state is in the store."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NoReturn

from .._leases.fencing import Leases, each
from .._leases.grant import Grant
from .._leases.heartbeats import Heartbeats
from .._leases.runs import Run, UpdateLimit, current_run
from ..errors import LeaseLost, StaleClaim, Unsupported, from_blob


class ClaimLost(LeaseLost, StaleClaim):
    """The claim has ended, and another worker may have the task. Stop the work.

    `reason` is `stale` if the task was claimed again, given back or completed; otherwise as for a lock.
    """


class ClaimGrant(Grant):
    """A claim that was granted, as far as it is known without asking."""

    _locks = False

    # Unlike the lease of a lock, a claim can be copied.
    __reduce__ = object.__reduce__  # type: ignore[assignment]

    def __init__(self, heartbeats: Heartbeats, queue: str, sent: float, ms: int, claimed: Mapping[str, Any]) -> None:
        self.task: str = claimed["task"]
        self._payload: bytes | None = from_blob(claimed["payload"]) if "payload" in claimed else None
        self.number: int = claimed["number"]
        """Rises with each claim of the task. Pass it to other systems that the work writes to."""
        self._attempt: int | None = claimed.get("attempt")
        # Under `work`, the latest run of the user's code.
        self._run: Run | None = None
        # The store decides about a claim, so the wait for it needs no allowance for clock drift.
        validity = _validity(claimed.get("elapsed_ms", 0) + ms)
        answer = {"lease_id": claimed["lease_id"], "token": self.number, "backend_id": "", **validity}
        # No lock can have a name with this prefix.
        super().__init__(heartbeats, f"redfence:task/{queue}/{self.task}", sent, answer, renew=False)

    @property
    def payload(self) -> bytes:
        """The task's payload. Raises `StaleClaim` for a repeated claim that has ended, if the task no longer has it."""
        if self._payload is None:
            raise StaleClaim(f"the repeated claim of {self.task!r} has ended, and its payload is gone")
        return self._payload

    @property
    def attempt(self) -> int:
        """Which attempt of the task this is, from 1. Unlike `number`, it leaves out claims that used none."""
        if self._attempt is None:
            raise Unsupported("this claim was repeated from a stored receipt that does not record its attempt")
        return self._attempt

    @property
    def lost_reason(self) -> str | None:
        """Why the claim has ended, if it has. Looks at the clock, and asks nobody."""
        reason = super().lost_reason
        self._loss_seen |= reason is not None
        return reason

    def _check_unseen(self) -> None:
        if (reason := super().lost_reason) is not None:
            raise self._lost(reason)

    def check(self) -> None:
        """Raises `ClaimLost` if the claim has ended. Call it between the steps of long work."""
        reason = self.lost_reason
        if reason is not None:
            raise self._lost(reason)

    def detach(self) -> NoReturn:
        """A claim cannot be detached."""
        raise Unsupported("a claim cannot be detached; give the task back instead")

    def _lost(self, reason: str, problem: Mapping[str, Any] | None = None) -> ClaimLost:
        return ClaimLost(f"claim {self.number} of task {self.task!r} has ended ({reason})", problem, reason=reason)

    def _header(self) -> dict[str, str]:
        """The store decides whether the claim is still the latest, so any process may ask."""
        return {"redfence-lease": self.id}

    def _refused(self, error: LeaseLost) -> None:
        if error.reason == "stale":
            self._end("stale")
            raise self._lost("stale", error.problem) from None

    def _extended(self, sent: float, ms: int, revive: bool) -> None:
        """Counts an extension. Unlike a lock, an expired claim can be extended until its task is claimed again."""
        self._tenure.ended()
        self._tenure.deadline.extend(sent, _validity(ms))
        if revive and self._tenure.reason == "expired":
            self._tenure.reason = None
            self._heartbeats.watch(self._tenure)


def _validity(ms: int) -> dict[str, int]:
    return {"elapsed_ms": 0, "validity_ms": ms}


def update_limit(leases: Leases | None) -> UpdateLimit:
    """The limit of an update that begins now, perhaps in a worker's function."""
    runs = [lease._run for lease in each(leases) if isinstance(lease, ClaimGrant)]
    return UpdateLimit(current_run(*runs))
