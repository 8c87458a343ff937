"""The error of a request that failed in an outage, under a lease that has ended.

It is both the loss and the failure, so that a handler of either catches it.
"""

from __future__ import annotations

from .._leases.fencing import Leases, note_loss_seen
from .._tasks.claim import ClaimLost
from ..errors import LeaseLost, NoQuorum, RedfenceError, Unavailable, Unknown


class LeaseLostNoQuorum(LeaseLost, NoQuorum):
    """The lease has ended, and too few nodes answer."""


class LeaseLostUnavailable(LeaseLost, Unavailable):
    """The lease has ended, and the server or its store cannot be reached."""


class LeaseLostUnknown(LeaseLost, Unknown):
    """The lease has ended, and a request other than a write got no answer."""


class ClaimLostNoQuorum(ClaimLost, NoQuorum):
    """The claim has ended, and too few nodes answer."""


class ClaimLostUnavailable(ClaimLost, Unavailable):
    """The claim has ended, and the server or its store cannot be reached."""


class ClaimLostUnknown(ClaimLost, Unknown):
    """The claim has ended, and a request other than a write got no answer. A completion may have been applied."""


def combined(loss: LeaseLost, failure: RedfenceError, leases: Leases | None) -> LeaseLost:
    """One error for a loss and a transient failure, which the caller raises."""
    note_loss_seen(leases)
    is_claim = isinstance(loss, ClaimLost)
    kind: type[LeaseLost]
    if isinstance(failure, NoQuorum):
        kind = ClaimLostNoQuorum if is_claim else LeaseLostNoQuorum
    elif isinstance(failure, Unknown):
        kind = ClaimLostUnknown if is_claim else LeaseLostUnknown
    else:
        kind = ClaimLostUnavailable if is_claim else LeaseLostUnavailable
    return kind(f"{loss}; the last attempt failed: {failure}", failure.problem, reason=loss.reason)
