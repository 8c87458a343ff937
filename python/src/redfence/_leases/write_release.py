"""The write of a locked update, which also releases its lease, or offers it to the next update.

The rule is that of `memory::update::offer` in the protocol crate.
"""

from __future__ import annotations

from .grant import Grant
from .held_keys import HeldKeys


class WriteRelease:
    """One write, with all its sends."""

    def __init__(self, lease: Grant, held: HeldKeys) -> None:
        self._lease = lease
        self._held = held
        self._was_resent = False
        self._may_be_passed_on = False

    def begin(self, idempotency_key: str) -> str:
        """Returns the value of `Redfence-Release` for the write with this key."""
        if not self._lease._is_inheritable:
            return "true"
        self._held.headers = {**self._held.headers, "idempotency-key": idempotency_key}
        self._set_offered(True)
        if self._lease.held:
            return "offer"
        # Another thread may have sent a release.
        self.withdraw()
        return "true"

    def note_unanswered(self) -> None:
        """Records a send that some server may have applied."""
        self._was_resent = True

    def note_applied(self, has_ended_lease: bool) -> None:
        """Records the answer. A server that ignores the header cannot tell what another has done with a copy."""
        self._may_be_passed_on = has_ended_lease or self._was_resent
        if has_ended_lease:
            self._lease._end("released")
        self.withdraw()

    def withdraw(self) -> None:
        """Lets the client release the lease again, unless an applied copy of the write may have passed it on."""
        if self._may_be_passed_on or not self._lease._tenure.is_offered:
            return
        self._set_offered(False)
        # Another thread may have ended the lease during the offer, and so have left out its release.
        if self._lease.lost_reason == "released":
            self._lease._abandon()

    def _set_offered(self, is_offered: bool) -> None:
        # If the update ends meanwhile, it gives up its key, and so asks a server to withdraw the offer.
        self._held.headers = {**self._held.headers, "redfence-release": "true" if is_offered else "false"}
        self._lease._tenure.is_offered = is_offered
