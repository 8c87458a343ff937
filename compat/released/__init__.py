"""Runs the tests of a release against the current build. See ../README.md."""
