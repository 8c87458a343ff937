"""The explorer in a real browser. `REDFENCE_SCREENSHOTS=FOLDER` saves screenshots in both colour schemes."""

import subprocess

import pytest
from harness.programs import built

pytest.register_assert_rewrite("screen")


@pytest.fixture
def origin(stack):
    """The URL of `explore serve`, without a path."""
    command = [built("explore"), "serve", "--port", "0"]
    server = stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE, text=True))
    stack.callback(server.kill)
    return "http://" + server.stdout.readline().split("/")[2]
