"""Locks, checkpoints and a store for LangGraph.

Two runs of one thread read the same checkpoint, and the later one overwrites what the other did. `exclusive` lets
one run at a time work on a thread. `FencedSaver` refuses the checkpoints of a run that missed another, locked or not.
`RedfenceStore` is a store whose items can be updated without losing an update.
"""

from ._conflict import CheckpointConflict
from .graphs import ExclusiveGraph, exclusive
from .saver import FencedSaver
from .store import RedfenceStore

__all__ = ["CheckpointConflict", "ExclusiveGraph", "FencedSaver", "RedfenceStore", "exclusive"]
