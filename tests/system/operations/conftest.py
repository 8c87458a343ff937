"""The processes of one test."""


import pytest

pytest.register_assert_rewrite("api_server", "host", "pods")


@pytest.fixture
def host(stack):
    from host import Host

    host = Host(stack)
    yield host
    print(host.read("log")[-6000:])
