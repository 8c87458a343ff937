"""Variants of a client's shared memory, for the integrations of this package."""

# Written by make_sync.py from _async: change that.

from __future__ import annotations

from copy import copy
from typing import Any

from .client import BaseClient
from .memory import Memory


def unenclosed_memory(client: BaseClient) -> Memory[Any]:
    """Memory whose calls are not made under the leases of their caller."""
    return client._unenclosed_memory


def tolerant_memory(client: BaseClient) -> Memory[Any]:
    """Memory whose listings and searches skip the values that they cannot decode."""
    memory = copy(client.memory)
    memory._skips_other_values = True
    return memory
