"""Passes on what a server logs about its stored data, because its own log file is rarely read."""

from __future__ import annotations

import logging
import re

log = logging.getLogger("redfence")

_MIGRATION = re.compile(r" WARN (?:redfence::memory::upgrade: |.*::handshake: (?=converted the node record))(.+)")
_SETTING = re.compile(r" (?:WARN|ERROR) .*?redfence::(?:risk|memory::health): (.+)")


def repeat_warnings(server_log: str) -> None:
    """Repeats those about a migration, which cannot be undone, and about settings of the store or of a lock node."""
    for message in [*_MIGRATION.findall(server_log), *dict.fromkeys(_SETTING.findall(server_log))]:
        log.warning("%s", message)
