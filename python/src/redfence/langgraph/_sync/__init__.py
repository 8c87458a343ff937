"""The requests of the LangGraph classes, as blocking calls."""
