"""Options that select a part of the contract."""

import re
from argparse import ArgumentTypeError

import pytest

pytest.register_assert_rewrite("steps", "pairs", "writers")

BACKENDS = ["redis", "postgres", *(pytest.param(name, marks=pytest.mark.long) for name in ("etcd", "zookeeper"))]


def seeds(text):
    parts = [re.fullmatch(r"(\d+)(?:-(\d+))?", part) for part in text.split(",")]
    ranges = [part and range(int(part[1]), int(part[2] or part[1]) + 1) for part in parts]
    if not all(ranges):
        raise ArgumentTypeError("give numbers and rising ranges, such as 1-20,31")
    return [seed for each in ranges for seed in each]


def seconds(text):
    if not text.isdigit() or int(text) < 10:
        raise ArgumentTypeError("give at least 10, or no fault fits in")
    return int(text)


def pytest_addoption(parser):
    parser.addoption("--backends", help="any of redis, postgres, etcd and zookeeper, whatever their tier")
    parser.addoption("--cells", default="", help="a regular expression for INTERFACE.KIND, or for a pair FIRST:SECOND")
    parser.addoption("--count", default=3000, type=int, help="the final counter of the drill; a multiple of 4")
    parser.addoption("--seeds", default="1-6", type=seeds, help="the seeds of the soak, such as 7 or 1-20,31")
    parser.addoption("--seconds", default=60, type=seconds, help="a seed of the soak has faults for half of them")
    parser.addoption("--release", help="a release whose binary and package the soak uses, such as 0.9.0")


def pytest_generate_tests(metafunc):
    if "backend" in metafunc.fixturenames:
        named = metafunc.config.option.backends
        metafunc.parametrize("backend", named.split(",") if named else BACKENDS)
    if "soak_seed" in metafunc.fixturenames:
        metafunc.parametrize("soak_seed", metafunc.config.option.seeds)
