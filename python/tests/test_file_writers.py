"""A Rust program, a Python program, a shell loop and an MCP agent update one file, through faults at every step."""

import itertools
import os
import shutil
import signal
import stat
import subprocess
import sys
import tempfile
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from file_writers import KINDS, STEPS, FileWriter
from support import eventually

import redfence

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs LD_PRELOAD and /proc")

HEADING = "# Notes\n"


@pytest.fixture
def file(tmp_path):
    (tmp_path / "project").mkdir()
    file = tmp_path.resolve() / "project/notes.md"
    file.write_text(HEADING)
    return file


@pytest.fixture
def shared():
    """The directory of a running server. It is short, so that a socket's path fits."""
    with tempfile.TemporaryDirectory(dir="/tmp") as directory, redfence.shared(directory=directory):
        yield Path(directory)


@pytest.fixture
def start(tmp_path, shared, file):
    library = tmp_path / "faults.so"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, Path(__file__).with_name("file_faults.c")], check=True)
    with ExitStack() as stack:
        yield lambda kind, **variables: FileWriter(stack, kind, shared, file, library, **variables)


def lost_lines(writers, shared, file, lines, steps, meanwhile=None):
    """Each adds at least `lines`. At each step, each is stopped for `meanwhile`, or until another has written."""
    faults_ended = threading.Event()
    failed = threading.Event()
    acknowledged = {writer.kind: [] for writer in writers}

    def write(writer):
        own = acknowledged[writer.kind]
        for number in itertools.count():
            if failed.is_set() or (faults_ended.is_set() and len(own) >= lines):
                return
            if writer.append(line := f"<{writer.kind} {number}>") == "ok":
                own.append(line)

    def read():
        while not all(future.done() for future in writing):
            text = file.read_text()
            assert text == HEADING or (text.startswith(HEADING) and text.endswith(">\n")), "half a file"
            failed.wait(0.002)

    def wait_for_another():
        before = sum(map(len, acknowledged.values()))
        # Each of the others may still report an earlier write.
        eventually(lambda: sum(map(len, acknowledged.values())) >= before + len(writers))

    def pause(writer, step):
        pid = writer.wait_until_stopped(writer.arm("stop", step))
        try:
            (meanwhile or wait_for_another)()
        finally:
            os.kill(pid, signal.SIGCONT)

    with ThreadPoolExecutor(len(writers) + 1) as pool:
        writing = [pool.submit(write, writer) for writer in writers]
        reading = pool.submit(read)
        try:
            for writer in writers:
                for step in steps:
                    pause(writer, step)
                os.kill(int((shared / "server.pid").read_text()), signal.SIGKILL)
        except BaseException:
            failed.set()
            raise
        faults_ended.set()
    for future in [*writing, reading]:
        future.result()
    found = Counter(file.read_text().splitlines())
    assert max(found.values()) == 1, "a line was added twice"
    return [line for own in acknowledged.values() for line in own if line not in found]


@pytest.mark.parametrize("lines", [20, pytest.param(1000, marks=pytest.mark.long)])
def test_every_acknowledged_line_is_there_once(start, shared, file, lines):
    assert lost_lines([start(kind) for kind in KINDS], shared, file, lines, STEPS) == []
    assert os.listdir(file.parent) == [file.name]


def test_lines_are_lost_if_no_temporary_file_is_deleted(start, shared, file):
    assert lost_lines([start(kind, FILE_NO_FENCE="1") for kind in KINDS], shared, file, 1, ["rename"])


@pytest.fixture
def git(file):
    """Runs Git in a work tree that ignores the file, but not its temporary files."""

    def run(*words):
        identity = ["-c", "user.name=test", "-c", "user.email=test@example.org"]
        environment = {"PATH": os.environ["PATH"], "GIT_CONFIG_NOSYSTEM": "1"}
        return subprocess.run(["git", *identity, *words], cwd=file.parent, env=environment, capture_output=True)

    (file.parent / ".gitignore").write_text(f"/{file.name}\n")
    for words in ["init"], ["add", "-A"], ["commit", "-m", "first"]:
        run(*words).check_returncode()
    return run


def work_with_git(git, directory):
    """Each of the two sequences deletes and restores every file that Git does not ignore."""
    (directory / "app.py").write_text(os.urandom(8).hex())
    for words in ["stash", "--include-untracked"], ["stash", "pop"], ["add", "-A"], ["commit", "-m", "work"]:
        yield git(*words)
    yield git("rebase", "--force-rebase", "HEAD~1")


@contextmanager
def stopped_before(step, writer, line):
    """Yields the future of the writer's result."""
    marker = writer.arm("stop", step)
    with ThreadPoolExecutor() as pool:
        appending = pool.submit(writer.append, line)
        pid = writer.wait_until_stopped(marker)
        try:
            yield appending
        finally:
            os.kill(pid, signal.SIGCONT)


@pytest.mark.parametrize("kind", KINDS)
def test_git_meets_no_temporary_file_during_a_function(start, git, file, kind):
    with stopped_before("function", start(kind), "a") as appending:
        for result in work_with_git(git, file.parent):
            result.check_returncode()
    assert (appending.result(), file.read_text()) == ("ok", HEADING + "a\n")
    assert git("ls-files").stdout.split() == [b".gitignore", b"app.py"]


def test_every_acknowledged_line_is_there_once_beside_git(start, shared, git, file):
    results = []

    def meanwhile():
        # A command fails if another writer's temporary file vanishes under it.
        results.extend(work_with_git(git, file.parent))
        git("rebase", "--quit")

    assert lost_lines([start(kind) for kind in KINDS], shared, file, 20, ["function"] * 2, meanwhile) == []
    assert {"stash", "add", "commit", "rebase"} == {result.args[5] for result in results if result.returncode == 0}


@pytest.mark.parametrize("kind", KINDS)
def test_a_copy_of_the_temporary_file_is_not_renamed(start, file, tmp_path, kind):
    with stopped_before("write", start(kind), "a") as appending:
        [temporary] = file.parent.glob(".notes.md.*")
        os.replace(shutil.copy(temporary, tmp_path / "copy"), temporary)
    assert (appending.result(), file.read_text()) == ("ok", HEADING + "a\n")
    assert os.listdir(file.parent) == [file.name]


def test_an_update_that_changes_nothing_fences_an_earlier_holder(start, shared, file):
    with stopped_before("rename", start("rust"), "late"), redfence.shared(directory=shared) as rf:
        assert rf.update_file(file, lambda text: text) == HEADING
        assert os.listdir(file.parent) == [file.name]


@pytest.mark.parametrize("kind", KINDS)
def test_a_file_that_is_mounted_alone_gets_the_remedy(start, file, kind):
    writer = start(kind)
    writer.arm("busy", "rename")
    assert "mount its directory" in writer.append("a")
    assert (file.read_text(), os.listdir(file.parent)) == (HEADING, [file.name])


@pytest.mark.parametrize("kind", KINDS)
def test_a_full_disk_at_any_step_leaves_the_file_whole(start, file, kind):
    writer = start(kind)
    for step in STEPS[:-1]:
        writer.arm("fail", step)
        error = writer.append("a")
        assert "No space left" in error and str(file) in error, step
        assert (file.read_text(), os.listdir(file.parent)) == (HEADING, [file.name]), step
    writer.arm("fail", "sync-directory")
    assert "was updated, but" in writer.append("a")
    assert file.read_text() == HEADING + "a\n"


@pytest.mark.parametrize("kind", KINDS)
def test_an_editors_change_repeats_the_update(start, file, kind):
    with stopped_before("compare", start(kind), "a") as appending:
        file.write_text("edited\n")
    assert (appending.result(), file.read_text()) == ("ok", "edited\na\n")


@pytest.mark.parametrize(("killed", "kind"), [("python", "shell"), ("rust", "python")])
def test_the_next_update_removes_only_what_a_killed_writer_left(start, file, killed, kind):
    own = {".notes.md.redfence-backup", f".notes.md.redfence-{'a' * 33}", f".other.md.redfence-{'a' * 32}"}
    for name in own:
        (file.parent / name).touch()
    writer = start(killed)
    marker = writer.arm("stop", "rename")
    with ThreadPoolExecutor() as pool:
        pool.submit(writer.append, "a")
        os.kill(writer.wait_until_stopped(marker), signal.SIGKILL)
    assert len(os.listdir(file.parent)) == len(own) + 2
    assert start(kind).append("b") == "ok"
    assert (file.read_text(), set(os.listdir(file.parent))) == (HEADING + "b\n", {file.name, *own})


@pytest.mark.parametrize("kind", KINDS)
def test_a_file_stays_as_it_was_saved(start, file, kind):
    real = file.with_name("заметки.md")
    real.write_bytes("\ufeffчай\r\n".encode())
    real.chmod(0o640)
    if os.geteuid() == 0:
        os.chown(real, 1234, 5678)
    before = real.stat()
    file.unlink()
    file.symlink_to(real.name)
    writer = start(kind)
    assert writer.append("a") == "ok"
    assert file.is_symlink() and real.read_bytes() == "\ufeffчай\r\na\r\n".encode()
    after = real.stat()
    assert (stat.S_IMODE(after.st_mode), after.st_uid, after.st_gid) == (0o640, before.st_uid, before.st_gid)

    real.unlink()
    assert writer.append("b") == "ok"
    (plain := file.with_name("plain")).touch()
    assert (real.read_text(), real.stat().st_mode) == ("b\n", plain.stat().st_mode)


@pytest.mark.parametrize("kind", ["rust", "python"])
def test_extended_attributes_stay(start, file, kind):
    try:
        os.setxattr(file, "user.tag", b"red")
    except OSError:
        pytest.skip("the file system has no extended attributes")
    assert start(kind).append("a") == "ok"
    assert os.getxattr(file, "user.tag") == b"red"


@pytest.mark.parametrize("kind", KINDS)
def test_what_a_rename_would_damage_is_refused(start, file, kind):
    writer = start(kind)
    file.chmod(0o444)
    assert "read-only" in writer.append("a")
    file.chmod(0o644)
    os.link(file, file.with_name("link"))
    assert "hard links" in writer.append("a")
    assert file.read_text() == HEADING
    file.unlink()
    os.mkfifo(file)
    assert "not a regular file" in writer.append("a")
    assert sorted(os.listdir(file.parent)) == ["link", file.name]
