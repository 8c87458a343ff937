"""Chooses the releases for which a test runs."""

import pytest
from harness.programs import CHECKOUT

from . import history


def since(version: str) -> pytest.MarkDecorator:
    """Runs a test with this release and each later one as `release`."""
    known = history.releases(CHECKOUT)
    return _for_each(known[known.index(history.release(CHECKOUT, version)) :])


def only(*versions: str) -> pytest.MarkDecorator:
    return _for_each([history.release(CHECKOUT, version) for version in versions])


def _for_each(releases: list[history.Release]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("release", releases, ids=[release.version for release in releases])
