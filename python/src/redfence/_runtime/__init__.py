"""Clocks, forks and threads, as the rest of the client needs them."""
