"""What a conflict proves about an unanswered write, on a store without receipts."""

from __future__ import annotations

from redfence._http import outcomes
from redfence.errors import Conflict


def test_a_conflict_is_not_final_once_the_store_may_have_dropped_the_write() -> None:
    conflict = Conflict("another version", {"code": "conflict", "version": 4})
    write = outcomes.write(None, expected=3)
    assert write.is_final(conflict, 1799.0)
    assert not write.is_final(conflict, 1800.0)
