"""Variants of a client's shared memory, for the integrations of this package."""

from __future__ import annotations

from copy import copy
from typing import Any

from .client import AsyncBaseClient
from .memory import AsyncMemory


def unenclosed_memory(client: AsyncBaseClient) -> AsyncMemory[Any]:
    """Memory whose calls are not made under the leases of their caller."""
    return client._unenclosed_memory


def tolerant_memory(client: AsyncBaseClient) -> AsyncMemory[Any]:
    """Memory whose listings and searches skip the values that they cannot decode."""
    memory = copy(client.memory)
    memory._skips_other_values = True
    return memory
