"""The processes of one test."""

from contextlib import ExitStack

import pytest

pytest.register_assert_rewrite("host", "pods")


@pytest.fixture
def host():
    from host import Host

    with ExitStack() as stack:
        host = Host(stack)
        yield host
        print(host.read("log")[-6000:])
