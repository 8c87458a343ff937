"""Records the SQL dumps in this directory, with the client and the binary of release 0.2.0.

PYTHONPATH=RELEASE/python/src:python/tests REDFENCE_BIN=RELEASE/target/release/redfence python record.py
"""

import sqlite3
import tempfile
from pathlib import Path

from graphs import approval, graph, sqlite_saver, thread, turn

import redfence
from redfence.langgraph import FencedSaver, RedfenceStore

with tempfile.TemporaryDirectory() as folder:
    with redfence.local(store=f"sqlite:{folder}/memory") as rf:
        saver = FencedSaver(sqlite_saver(f"{folder}/checkpoints"), rf)
        graph(saver).invoke(turn("old"), thread("finished"))
        approval(saver).invoke(turn(), thread("waiting"))
        store = RedfenceStore(rf)
        store.put(("users", "a/b"), "café", {"text": "café", "size": 3, "a.b": 1})
        store.put(("users", "c"), "tea", {"text": "tea", "size": 5})
        store.put(("deleted",), "item", {})
        store.delete(("deleted",), "item")
    for name in ("memory", "checkpoints"):
        database = sqlite3.connect(f"{folder}/{name}")
        pragmas = [
            f"PRAGMA {pragma} = {database.execute(f'PRAGMA {pragma}').fetchone()[0]};"
            for pragma in ("application_id", "user_version")
        ]
        Path(__file__).with_name(f"{name}.sql").write_text("\n".join([*pragmas, *database.iterdump(), ""]))
