"""A server that Python starts reports the migration of a store or a lock node through `logging`."""

import json
import shutil
from pathlib import Path

import pytest

import redfence

OLD_STORE = Path(__file__).parents[2] / "tests/upgrade/fixtures/efecec4/store.sqlite"
OLD_LOCKS = Path(__file__).parents[2] / "tests/upgrade/fixtures/7857852"


@pytest.mark.filterwarnings("ignore::redfence.SharingWarning")
@pytest.mark.parametrize("constructor", ["local", "shared"])
def test_a_migration_is_logged_once(constructor, tmp_path, caplog):
    store = f"sqlite:{shutil.copyfile(OLD_STORE, tmp_path / 'old.db')}"
    options = {"directory": tmp_path / "shared"} if constructor == "shared" else {}

    with getattr(redfence, constructor)(store=store, **options), getattr(redfence, constructor)(store=store, **options):
        migrations = [record for record in caplog.records if "from schema 1 to schema 2" in record.getMessage()]

    assert [(record.name, record.levelname) for record in migrations] == [("redfence", "WARNING")]


def test_the_locks_of_an_older_shared_directory_are_converted_once(tmp_path, caplog, monkeypatch):
    directory = shutil.copytree(OLD_LOCKS / "data-dir", tmp_path / "shared")
    directory.chmod(0o700)
    tokens = [json.loads((OLD_LOCKS / "lease.json").read_text())["token"]]
    with monkeypatch.context() as patch, pytest.raises(redfence.RedfenceError, match="--no-upgrade-nodes forbids"):
        patch.setenv("REDFENCE_NO_UPGRADE_NODES", "1")
        redfence.shared(directory=directory)

    for _ in range(2):
        with redfence.shared(directory=directory) as rf, rf.lock("released", ttl=300) as lease:
            tokens.append(lease.token)

    assert tokens == sorted(set(tokens))
    assert sum("converted the node record" in record.getMessage() for record in caplog.records) == 1
