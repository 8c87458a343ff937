import pytest
from interfaces import cargo
from interfaces.facts import breaks, check
from tests.crates import crate


def test_the_features_are_compatible(checkout):
    check("features", cargo.features(checkout))


@pytest.mark.parametrize(
    ("features", "broken"),
    [
        ('default = ["c"]\na = []\nb = []\nc = ["a"]', []),
        ('default = ["a"]\na = []', ["redfence/b"]),
        ("default = []\na = []\nb = []", ["redfence/default enables a"]),
    ],
)
def test_feature_breaks_fail_and_additions_pass(tmp_path, features, broken):
    released = cargo.features(crate(tmp_path / "old", features='default = ["a"]\na = []\nb = []'))
    assert breaks(released, cargo.features(crate(tmp_path / "new", features=features))) == broken
