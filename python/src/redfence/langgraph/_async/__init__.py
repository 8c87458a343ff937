"""The requests of the LangGraph classes, for `await`."""
