"""The leases that a request to shared memory is made under: that of a lock, that of a claim, both or none."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext

from .._http.endpoint import Identity
from ..errors import LeaseLost, _is_transient
from .arguments import check_name
from .enclosing import Call
from .grant import Grant
from .tenure import deferring_losses

Leases = Grant | tuple[Grant, ...]


def each(leases: Leases | None) -> tuple[Grant, ...]:
    """The argument `lease` as a tuple."""
    if leases is None:
        return ()
    given = leases if isinstance(leases, tuple) else (leases,)
    for lease in given:
        if not hasattr(lease, "_header"):
            raise TypeError(
                f"lease must be a lease, a claim or a tuple of them, not {type(lease).__name__}; "
                "pass the object itself, not its ID"
            )
    return given


def call_under(server: Identity, leases: Leases | None, is_enclosed: bool = True) -> Call:
    """A call with this argument `lease`."""
    return Call(server, None if leases is None else each(leases), is_enclosed)


def carried(server: Identity, key: str, given: Leases | None, enclosing: Sequence[Grant]) -> tuple[Grant, ...]:
    """The leases that a write of the key is sent under: at most one lock's and one claim's."""
    leases = list(each(given))
    for lease in enclosing:
        is_relevant = not lease._locks or lease.resource == lock_name(key)
        if is_relevant and lease._is_from(server) and not any(other._locks == lease._locks for other in leases):
            leases.append(lease)
    return tuple(leases)


def has_lock(leases: Leases | None) -> bool:
    """Whether one of them is the lease of a lock."""
    for lease in each(leases):
        if lease._locks:
            return True
    return False


def note_refusal(leases: Leases | None, error: LeaseLost) -> None:
    """Tells the leases that shared memory has refused a request under them. A claim may raise a more specific error."""
    for lease in each(leases):
        lease._reads.was_outdated |= error.reason == "changed"
        lease._refused(error)


def first_loss(leases: Leases | None) -> LeaseLost | None:
    """The loss that ends the retries of a request under these leases."""
    # The lease of a block occurs twice if the request also carries it.
    for lease in dict.fromkeys(each(leases)):
        if not lease._ends_retries:
            continue
        try:
            lease._check_unseen()
        except LeaseLost as loss:
            # A forked child may use a claim, but cannot know whether its parent still renews it.
            if not lease._inherited:
                return loss.with_traceback(None)
    return None


def note_loss_seen(leases: Leases | None) -> None:
    """Records that the work under these leases is being told of a loss."""
    for lease in each(leases):
        lease._loss_seen = True


def lock_name(key: str) -> str:
    """The lock that guards updates of a key. Lock names that begin with `redfence:` are reserved."""
    check_name(key)
    return f"memory:{key}" if key.startswith("redfence:") else key


@contextmanager
def under(leases: Leases | None, *, writing: bool = False, enclosing: Sequence[Grant] = ()) -> Iterator[dict[str, str]]:
    """Surrounds one request, and yields its headers. The `enclosing` leases are not sent, but wait for a write too."""
    sent = each(leases)
    headers = {}
    if sent:
        headers["redfence-lease"] = ", ".join([lease._header()["redfence-lease"] for lease in sent])
    with deferring_losses([lease._tenure for lease in (*sent, *enclosing)]) if writing else nullcontext():
        try:
            yield headers
        except LeaseLost as error:
            if not _is_transient(error):
                note_refusal(leases, error)
            raise
