"""Options that select a part of the contract."""

import pytest

pytest.register_assert_rewrite("steps", "pairs", "writers")

BACKENDS = ["redis", "postgres", *(pytest.param(name, marks=pytest.mark.long) for name in ("etcd", "zookeeper"))]


def pytest_addoption(parser):
    parser.addoption("--backends", help="any of redis, postgres, etcd and zookeeper, whatever their tier")
    parser.addoption("--cells", default="", help="a regular expression for INTERFACE.KIND, or for a pair FIRST:SECOND")
    parser.addoption("--count", default=3000, type=int, help="the final counter of the drill; a multiple of 4")


def pytest_generate_tests(metafunc):
    if "backend" in metafunc.fixturenames:
        named = metafunc.config.option.backends
        metafunc.parametrize("backend", named.split(",") if named else BACKENDS)
