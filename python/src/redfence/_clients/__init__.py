"""The clients that a program creates."""
