"""Every ordered pair of the ways in contract.toml shares a counter, and no acknowledged increment is lost."""

import asyncio
import re

import pytest
from deployment import LIMIT, deploy
from pairs import Pair, all_pairs, covering_pairs, pairs_of_kinds
from table import Way

STORES = ["sqlite", "redis", "postgres"]

# How many pairs run at once.
LANES = 8

# Each failure can take until the limit, so a run stops after this many.
MAX_FAILURES = 40

# Without a version or a lease, the last write wins.
CONTROL = Pair(Way("http", "unprotected"), Way("http", "version"))


def test_no_way_loses_the_update_of_another(pytestconfig):
    check(covering_pairs(), "redis", 40, pytestconfig)


def test_the_examples_of_the_guides_lose_no_update_under_any_kind_of_lease(pytestconfig):
    check(pairs_of_kinds(), "redis", 40, pytestconfig)


@pytest.mark.long
@pytest.mark.parametrize("store", STORES)
def test_no_way_loses_the_first_value_of_a_key(store, pytestconfig):
    check(covering_pairs(), store, 0, pytestconfig)


@pytest.mark.long
@pytest.mark.parametrize("store", STORES)
def test_no_pair_of_interfaces_and_ways_loses_an_update(store, pytestconfig):
    check(all_pairs() + pairs_of_kinds(), store, 40, pytestconfig)


def check(pairs, store, start, config):
    chosen = [pair for pair in pairs if re.search(config.option.cells, str(pair))]
    if not chosen:
        pytest.skip("--cells selects no pair")
    if failures := asyncio.run(run_pairs(store, start, chosen)):
        pytest.fail("\n".join([f"at least {len(failures)} of {len(chosen)} pairs failed", *failures]), pytrace=False)


async def run_pairs(store, start, chosen):
    failures = []
    remaining = iter(chosen)

    async def lane(deployment):
        while len(failures) < MAX_FAILURES and (pair := next(remaining, None)):
            try:
                count = await asyncio.wait_for(pair.count(deployment, start), LIMIT)
                assert count == start + 2, f"two acknowledged increments of {start} gave {count}"
            except Exception as error:
                failures.append(f"{pair}: {describe(error)}")

    async with deploy("redis", store=store) as deployment:
        assert await asyncio.wait_for(CONTROL.count(deployment, start), LIMIT) == start + 1
        await asyncio.gather(*(lane(deployment) for _ in range(LANES)))
    return failures


def describe(error):
    while isinstance(error, ExceptionGroup):  # noqa: F821
        error = error.exceptions[0]
    detail = str(error).partition("\n")[0]
    return f"{type(error).__name__}: {detail}"
