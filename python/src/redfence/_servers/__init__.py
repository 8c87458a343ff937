"""Finds or starts a server on this machine."""
