"""What scripts/release.py does before and after it builds the wheel."""

import runpy
import subprocess
import tarfile
import zipfile
from types import SimpleNamespace

import pytest
from harness.programs import CHECKOUT, require

release = SimpleNamespace(**runpy.run_path(str(CHECKOUT / "scripts/release.py")))


def test_a_tag_must_name_the_version_and_its_changelog(tmp_path):
    (tmp_path / "Cargo.toml").write_text('[workspace.package]\nversion = "1.2.3"\n')
    (tmp_path / "CHANGELOG.md").write_text("## 1.2.3 (unreleased)\n")
    with pytest.raises(SystemExit, match="tag this commit v1.2.3"):
        release.check_tag("v1.2.4", tmp_path)
    with pytest.raises(SystemExit, match="unreleased"):
        release.check_tag("v1.2.3", tmp_path)
    (tmp_path / "CHANGELOG.md").write_text("## 1.2.3\n")
    release.check_tag("v1.2.3", tmp_path)


def wheel_with(folder, program):
    wheel = folder / "redfence.whl"
    with zipfile.ZipFile(wheel, "w") as contents:
        contents.writestr("redfence/__init__.py", "")
        contents.writestr(f"redfence-1.2.3.data/scripts/{program}", "the program")
    return wheel


def test_an_archive_has_the_program_of_the_wheel_and_the_licenses(tmp_path):
    with tarfile.open(release.write_archive(wheel_with(tmp_path, "redfence"), "r-1.2.3")) as archive:
        assert archive.extractfile("r-1.2.3/redfence").read() == b"the program"
        assert archive.getmember("r-1.2.3/redfence").mode == 0o755
        assert {"r-1.2.3/LICENSE-MIT", "r-1.2.3/LICENSE-APACHE"} < set(archive.getnames())
    with zipfile.ZipFile(release.write_archive(wheel_with(tmp_path, "redfence.exe"), "r-1.2.3")) as archive:
        assert archive.read("r-1.2.3/redfence.exe") == b"the program"


def test_sha256sum_reads_the_checksum(tmp_path):
    wheel = wheel_with(tmp_path, "redfence")
    check = [require("sha256sum"), "--check", release.write_checksum(wheel)]
    assert subprocess.run(check, cwd=tmp_path).returncode == 0
    wheel.write_bytes(b"damaged")
    assert subprocess.run(check, cwd=tmp_path).returncode == 1
