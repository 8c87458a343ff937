"""A model summarizes a memory while other agents go on appending to it. Copy these functions into your program.

A call of the model inside a locked `update` would make every other writer wait. So `compact` reads the memory, calls
the model once, and commits with a quick update that keeps what was appended meanwhile:

    rf = redfence.shared("my-app")
    rf.memory.write("notes", ["Likes tea.", "Likes coffee."])
    compact(rf, "notes", lambda notes: ["Likes hot drinks."])

The key `previous/KEY` has what the latest compaction replaced, and does not expire with `KEY`. If the summary has
dropped a fact, `restore` puts the old content back.
"""

import copy
import os
from contextlib import suppress

import redfence


class Rewritten(Exception):
    """Another writer has changed the part that the model has read."""


def compact(rf, key, model, longer_than=0):
    """Replaces a list or a text with its summary, and returns the new value.

    Returns `None` at once if another agent is compacting, and writes nothing if the model's input has been rewritten.
    Pass your limit in items or characters as `longer_than`, so that a late agent does not summarize the summary. The
    value must be JSON, so create a text with `write` before MCP's agents append to it.
    """
    with suppress(redfence.Busy, Rewritten), rf.lock(f"compaction/{key}", wait=0):
        old = rf.memory.get(key, [])
        if len(old) > longer_than:
            summary = checked_summary(model, old)

            def commit(values):
                return {key: replace_start(values[key], old, summary), f"previous/{key}": old}

            return rf.memory.update_all([key, f"previous/{key}"], commit)[key]


def compact_file(rf, path, model, longer_than=0):
    """As `compact`, for a text file."""
    path = os.path.realpath(path)
    with suppress(redfence.Busy, Rewritten), rf.lock(f"compaction/{path}", wait=0):
        old = rf.update_file(path, lambda text: text or "") if os.path.exists(path) else ""  # as the commit reads it
        if len(old) > longer_than:
            summary = checked_summary(model, old)

            def commit(text):
                new = replace_start(text, old, summary)
                rf.memory.write(f"previous/{path}", old)  # harmless to repeat
                return new

            return rf.update_file(path, commit)


def restore(rf, key):
    """Puts what the latest compaction replaced before the present content."""
    old = previous(rf, key)
    return rf.memory.update(key, lambda new: f"{old.rstrip()}\n{new}" if isinstance(old, str) else old + new)


def restore_file(rf, path):
    """As `restore`, for a text file."""
    old = previous(rf, os.path.realpath(path))
    return rf.update_file(path, lambda new: f"{old.rstrip()}\n{new}")


def previous(rf, name):
    if (old := rf.memory.get(f"previous/{name}")) is None:
        raise LookupError(f"{name} has not been compacted")
    return old


def checked_summary(model, old):
    summary = model(copy.deepcopy(old))
    if not isinstance(summary, type(old)) or not any(part and str(part).strip() for part in summary):
        raise ValueError(f"the model returned no summary: {summary!r}")
    return summary


def replace_start(current, old, summary):
    if isinstance(current, str):  # a text is a list of whole lines
        old_lines = old.rstrip("\n").split("\n")
        return "\n".join(replace_start(current.split("\n"), old_lines, [summary.rstrip("\n")]))
    if current is None or current[: len(old)] != old:
        raise Rewritten
    return summary + current[len(old) :]
