"""A server that Python starts reports the migration of a store through `logging`."""

import shutil
from pathlib import Path

import pytest

import redfence

OLD_STORE = Path(__file__).parents[2] / "tests/upgrade/fixtures/efecec4/store.sqlite"


@pytest.mark.filterwarnings("ignore::redfence.SharingWarning")
@pytest.mark.parametrize("constructor", ["local", "shared"])
def test_a_migration_is_logged_once(constructor, tmp_path, caplog):
    store = f"sqlite:{shutil.copyfile(OLD_STORE, tmp_path / 'old.db')}"
    options = {"directory": tmp_path / "shared"} if constructor == "shared" else {}

    with getattr(redfence, constructor)(store=store, **options), getattr(redfence, constructor)(store=store, **options):
        migrations = [record for record in caplog.records if "from schema 1 to schema 2" in record.getMessage()]

    assert [(record.name, record.levelname) for record in migrations] == [("redfence", "WARNING")]
