"""The error of an outdated run or input."""

from ..errors import RedfenceError


class CheckpointConflict(RedfenceError):
    """Another run wrote to the thread after this one read it, or while its input waited for the lock.

    Also raised for an answer to an interrupt that is no longer open.

    The steps that this run had already saved remain. Inspect the state before repeating its input.
    """
