"""The guides' programs together, under faults that a seed draws. tests/README.md describes the checks."""
