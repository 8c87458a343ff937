"""Passes on what a server logs about its store, because its own log file is rarely read."""

from __future__ import annotations

import logging

log = logging.getLogger("redfence")

_MIGRATION = " WARN redfence::memory::upgrade: "


def log_migrations(server_log: str) -> None:
    """Repeats the server's warnings about a migration of the store, which cannot be undone."""
    for line in server_log.splitlines():
        if message := line.partition(_MIGRATION)[2]:
            log.warning("%s", message)
