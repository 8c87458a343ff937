"""Waits for sockets without keeping kernel state that a forked child would share."""

from __future__ import annotations

import select
from collections.abc import Collection, Mapping


def ready(descriptors: Mapping[int, bool], timeout: float) -> Collection[int]:
    """The descriptors that became ready or failed. Each maps to whether it waits to write instead of read."""
    timeout = max(0.0, timeout)
    if not hasattr(select, "poll"):
        readers = [descriptor for descriptor, writing in descriptors.items() if not writing]
        writers = [descriptor for descriptor, writing in descriptors.items() if writing]
        return {each for group in select.select(readers, writers, writers, timeout) for each in group}
    # Unlike select, poll accepts descriptors above 1,023.
    poller = select.poll()
    for descriptor, writing in descriptors.items():
        poller.register(descriptor, select.POLLOUT if writing else select.POLLIN)
    return dict(poller.poll(timeout * 1000)).keys()
