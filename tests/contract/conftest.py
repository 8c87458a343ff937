"""Options that select a part of the contract."""

import pytest

pytest.register_assert_rewrite("steps")


def pytest_addoption(parser):
    parser.addoption("--backends", default="redis,postgres", help="any of redis, postgres, etcd and zookeeper")
    parser.addoption("--cells", default="", help="a regular expression for INTERFACE.KIND")
    parser.addoption("--count", default=3000, type=int, help="the final counter of the drill; a multiple of 4")


def pytest_generate_tests(metafunc):
    if "backend" in metafunc.fixturenames:
        metafunc.parametrize("backend", metafunc.config.option.backends.split(","))
