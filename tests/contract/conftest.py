"""Options that select a part of the contract."""

import pytest

pytest.register_assert_rewrite("steps", "pairs", "writers")

BACKENDS = ["redis", "postgres", *(pytest.param(name, marks=pytest.mark.long) for name in ("etcd", "zookeeper"))]


def pytest_addoption(parser):
    parser.addoption("--backends", help="any of redis, postgres, etcd and zookeeper, whatever their tier")
    parser.addoption("--cells", default="", help="a regular expression for INTERFACE.KIND, or for a pair FIRST:SECOND")
    parser.addoption("--count", default=3000, type=int, help="the final counter of the drill; a multiple of 4")
    parser.addoption("--seeds", default="1-6", help="the seeds of the soak, such as 7 or 1-20,31")
    parser.addoption("--seconds", default=60, type=int, help="for how long a seed of the soak has faults and then none")
    parser.addoption("--release", help="a release whose binary and package the soak uses, such as 0.7.0")


def pytest_generate_tests(metafunc):
    if "backend" in metafunc.fixturenames:
        named = metafunc.config.option.backends
        metafunc.parametrize("backend", named.split(",") if named else BACKENDS)
    if "soak_seed" in metafunc.fixturenames:
        ranges = [part.split("-") for part in metafunc.config.option.seeds.split(",")]
        metafunc.parametrize("soak_seed", [seed for ends in ranges for seed in range(int(ends[0]), int(ends[-1]) + 1)])
