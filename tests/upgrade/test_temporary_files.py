"""An update removes the temporary file that a killed update of a release has left beside its target."""

import shutil

import pytest
from harness.releases import since
from program import PATIENT, next_document

import redfence


def edit(program, file):
    with program.start("node", "--port=0", "--json") as node:
        options = [f"--nodes={next_document(node)['url']}", "--allow-weak-quorum", "--ttl=5m", PATIENT]
        assert program.run("edit", file, *options, "--", "sh", "-c", "cat; echo second line")[0] == 0


def update_file(program, file):
    with (
        program.start("serve", "--embedded=3", "--listen=127.0.0.1:0", "--json", PATIENT) as server,
        redfence.Client(next_document(server)["url"]) as rf,
    ):
        rf.update_file(file, lambda text: text + "second line\n", ttl=300)


@since("0.6.0")
@pytest.mark.parametrize("update", [edit, update_file])
def test_an_update_removes_only_the_temporary_file_of_its_target(program, recorded, tmp_path, update):
    folder = shutil.copytree(recorded / "files", tmp_path / "files")
    for target in ("by-edit.md", "by-python.md"):
        before = set(folder.iterdir())
        [temporary] = folder.glob(f".{target}.*")
        update(program, folder / target)
        assert (folder / target).read_text() == "first line\nsecond line\n"
        assert set(folder.iterdir()) == before - {temporary}
