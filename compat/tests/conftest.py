import pytest
from harness.programs import BINARY, CHECKOUT
from interfaces.program import Program


@pytest.fixture(scope="session")
def checkout():
    return CHECKOUT


@pytest.fixture(scope="module")
def program(tmp_path_factory):
    """Has a new folder whenever a worker returns to a module, whose fixtures then need empty stores again."""
    return Program(BINARY, tmp_path_factory.mktemp("home"))


@pytest.fixture
def recorded(release):
    """The folder with the data that a release wrote."""
    return CHECKOUT / "tests/upgrade/fixtures" / release.commit
