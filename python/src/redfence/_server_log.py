"""Passes on what a server logs about its stored data, because its own log file is rarely read."""

from __future__ import annotations

import logging
import re

log = logging.getLogger("redfence")

_MIGRATION = re.compile(r" WARN (?:redfence::memory::upgrade: |.*::handshake: (?=converted the node record))(.+)")


def log_migrations(server_log: str) -> None:
    """Repeats the server's warnings about a migration of the store or of a lock node, which cannot be undone."""
    for message in _MIGRATION.findall(server_log):
        log.warning("%s", message)
