"""What an observer knows about a leader."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True)
class Leader:
    """One term of an election."""

    token: int
    """The fencing token of the term. Every later term has a larger one."""
    value: str
    """What the leader published."""
