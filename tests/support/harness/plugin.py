"""The environment of every test, the choice between the gate and the release tier, and the common fixtures."""

import os
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from harness.programs import BINARY, CHECKOUT


def pytest_load_initial_conftests(early_config: pytest.Config, args: list[str]) -> None:
    # Durations range from milliseconds to minutes.
    if early_config.pluginmanager.has_plugin("xdist"):
        args.insert(0, "--dist=worksteal")


def pytest_configure() -> None:
    """Child processes use this checkout, and never the user's own deployment."""
    os.environ["REDFENCE_BIN"] = str(BINARY)
    os.environ["PYTHONPATH"] = str(CHECKOUT / "python/src")
    for name in ("URL", "NODES", "BACKEND", "STORE", "NAMESPACE"):
        os.environ.pop(f"REDFENCE_{name}", None)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Leaves out the long tests, unless `-m` mentions them, or the arguments name only long tests of a file."""
    if "long" in config.option.markexpr:
        return
    named = {(config.invocation_params.dir / argument.partition("::")[0]).resolve() for argument in config.args}
    only_long = named - {item.path.resolve() for item in items if not item.get_closest_marker("long")}
    left_out = [item for item in items if item.get_closest_marker("long") and item.path.resolve() not in only_long]
    config.hook.pytest_deselected(items=left_out)
    items[:] = [item for item in items if item not in left_out]


@pytest.fixture
def stack() -> Iterator[ExitStack]:
    """Ends the servers of one test."""
    with ExitStack() as stack:
        yield stack


@pytest.fixture(scope="module")
def browser():
    # The environment of python/examples/frameworks has no Playwright.
    from harness.browser import chromium

    with chromium() as browser:
        yield browser


@pytest.fixture
def page(browser):
    from harness.browser import new_page

    with new_page(browser) as page:
        yield page
