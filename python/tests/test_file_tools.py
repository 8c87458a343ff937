"""`redfence edit`, and the file tools of MCP."""

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from stdio_agent import agent
from support import LIMIT, eventually, waiters

import redfence
from redfence.server import binary


@pytest.fixture
def project(tmp_path):
    (tmp_path / "project").mkdir()
    return (tmp_path / "project").resolve()


@pytest.fixture
def options(tmp_path, project):
    return [f"--shared={tmp_path / 'shared'}", f"--project={project}", "--ttl=5m"]


@pytest.fixture
def one(options):
    with agent(*options, "--allow-path=.") as one:
        yield one


@pytest.fixture
def command(options, project):
    def run(*arguments):
        words = [binary(), options[0], *arguments]
        return subprocess.run(words, cwd=project, input="", capture_output=True, text=True, timeout=LIMIT)

    return run


@pytest.mark.parametrize(
    ("filter", "code"),
    [
        (["sh", "-c", "echo half; exit 3"], 3),
        (["sh", "-c", "kill $$"], 143),
        (["true"], 1),
        (["printf", r"\377"], 1),
        (["no-such-filter"], 127),
    ],
)
def test_a_failed_command_changes_nothing(command, project, filter, code):
    (project / "notes").write_text("a\n")
    assert command("edit", "notes", "--", *filter).returncode == code
    assert ((project / "notes").read_text(), os.listdir(project)) == ("a\n", ["notes"])


def test_the_options_of_edit(command, project):
    file = project / "notes"
    file.write_bytes(b"a\r\n" * 100_000)
    command("edit", "notes", "--", "cat").check_returncode()
    command("edit", "notes", "--", "head", "-n", "2").check_returncode()
    assert file.read_bytes() == b"a\r\na\r\n"
    command("edit", "notes", "--bytes", "--", "tr", "-d", "\r").check_returncode()
    assert file.read_bytes() == b"a\na\n"
    file.write_bytes(marked := "\ufeffa\r\n".encode())
    command("edit", "notes", "--", "sh", "-c", "cat >/dev/null; cat notes").check_returncode()
    assert file.read_bytes() == marked
    command("edit", "notes", "--allow-empty", "--", "sed", "d").check_returncode()
    assert file.read_bytes() == "\ufeff".encode()


def test_edit_passes_another_encoding_only_as_bytes(command, project):
    file = project / "notes"
    file.write_bytes(latin := "café\nold\n".encode("latin-1"))
    refused = command("edit", "notes", "--", "grep", "-v", "old")
    assert (refused.returncode, file.read_bytes()) == (1, latin) and "UTF-8" in refused.stderr
    command("edit", "notes", "--bytes", "--", "head", "-n", "1").check_returncode()
    assert file.read_bytes() == "café\n".encode("latin-1")


def test_edit_waits_for_every_holder_but_an_enclosing_run(command, options, project):
    edit = ["edit", "notes", "--timeout=100ms", "--", "echo", "a"]
    command("run", project / "notes", "--", binary(), options[0], *edit).check_returncode()
    assert (project / "notes").read_text() == "a\n"
    assert command("edit", "notes", "--", binary(), options[0], "edit", "notes", "--", "cat").returncode == 75
    broken = '"$0" "$1" break "$REDFENCE_RESOURCE" --yes --reason test && "$0" "$1" edit notes -- sed s/a/late/'
    late = command("run", project / "notes", "--on-lost=ignore", "--", "sh", "-c", broken, binary(), options[0])
    assert "enclosing redfence run is lost" in late.stderr
    assert (project / "notes").read_text() == "a\n"
    command("acquire", project / "notes", "--ttl=5m").check_returncode()
    assert command(*edit).returncode == 75


def test_python_does_not_wait_for_an_enclosing_run(command, tmp_path, project):
    script = "import sys, redfence; redfence.shared(directory=sys.argv[1]).update_file('notes', lambda _: 'a', wait=0)"
    command("run", project / "notes", "--", sys.executable, "-c", script, tmp_path / "shared").check_returncode()
    assert (project / "notes").read_text() == "a"


def test_edit_keeps_a_json_file_valid(command, project):
    (project / "todo.json").write_text("[]\n")
    assert "not valid JSON" in command("edit", "todo.json", "--", "sh", "-c", "cat && echo note").stderr
    assert (project / "todo.json").read_text() == "[]\n"
    assert command("edit", "new/", "--", "echo", "a").returncode == 74


def backups_named_in(stderr):
    return [Path(path) for path in re.findall(r" is kept in (.*)", stderr)]


@pytest.mark.parametrize("arguments", [["app.py"], ["--file=./app.py"], ["format app.py;"], ["link"]])
def test_edit_keeps_the_content_if_an_argument_names_the_file(command, project, arguments):
    (project / "app.py").write_text("x=1\n")
    (project / "link").symlink_to("app.py")
    edited = command("edit", "app.py", "--", "sh", "-c", "cat >/dev/null; echo 1 file left unchanged", *arguments)
    assert edited.returncode == 0 and "warning" in edited.stderr and "redfence run" in edited.stderr
    [backup] = backups_named_in(edited.stderr)
    assert backup.read_text() == "x=1\n" and not backup.is_relative_to(project)
    assert sorted(os.listdir(project)) == ["app.py", "link"]


@pytest.mark.parametrize("old", ["x=1\n", "x = 1\n", "x=1\n" * 100_000], ids=["changed", "formatted", "large"])
def test_edit_refuses_the_output_of_a_command_that_reads_no_input(command, project, old):
    (project / "app.py").write_text(old)
    edited = command("edit", "app.py", "--", "sh", "-c", "for f in *.py; do echo 'x = 1' >$f; done; echo formatted")
    assert edited.returncode == 1 and "redfence run" in edited.stderr
    assert (project / "app.py").read_text() == "x = 1\n"
    (project / "app.py").write_text(old)
    assert command("edit", "app.py", "--", "head", "-n", "1").stderr == ""


def test_edit_keeps_the_latest_ten_backups(command, project):
    (project / "count").write_text("0\n")
    for _ in range(12):
        edited = command("edit", "count", "--", "sh", "-c", "awk '{ print $0 + 1 }'", "count")
        [backup] = backups_named_in(edited.stderr)
    assert (project / "count").read_text() == "12\n"
    assert sorted(int(path.read_text()) for path in backup.parent.iterdir()) == list(range(2, 12))


def test_the_output_of_a_filter_has_a_limit(command, project):
    for limit in [], ["--max-output=1KiB"]:
        endless = command("edit", "notes", *limit, "--", "yes")
        assert (endless.returncode, os.listdir(project)) == (1, [])
        assert "--max-output" in endless.stderr
    command("edit", "notes", "--max-output=2", "--", "echo", "a").check_returncode()


def test_the_tools_need_their_option(options, command):
    with agent(*options) as plain:
        assert not [tool for tool in plain._ask("tools/list", {})["tools"] if tool["name"].startswith("file")]
    assert "--project" in command("mcp", "--allow-path=notes").stderr
    for path in "../notes", "":
        assert command("mcp", "--project=.", f"--allow-path={path}").returncode == 2


def test_a_whole_write_names_what_it_replaces(one, project):
    assert one.call("file_read", path="notes")["exists"] is False
    assert one.call("file_write", path="notes", content="tea\n")["outcome"] == "written"
    assert one.call("file_write", path="notes", content="b")["code"] == "conflict"
    first = one.call("file_read", path="./notes")
    one.call("file_edit", path=str(project / "notes"), old="tea", new="чай")
    assert one.call("file_write", path="notes", content="b", expected_digest=first["digest"])["code"] == "conflict"
    assert "digest" not in one.call("file_read", path="notes", offset=2)
    second = one.call("file_read", path="notes")
    assert (first["content"], second["content"]) == ("tea\n", "чай\n")
    one.call("file_write", path="notes", content="b", expected_digest=second["digest"])
    assert (project / "notes").read_text() == "b"


def test_a_part_of_a_file_does_not_replace_the_whole(one, project):
    text = "".join(f"fact {number}\n" for number in range(5000))
    (project / "notes").write_text(text)
    part = one.call("file_read", path="notes", max_bytes=2000)
    guessed_rest = one.call("file_read", path="notes", offset=2000)
    edited = one.call("file_edit", path="notes", old="fact 0", new="fact 0")
    assert "digest" not in part | guessed_rest | edited
    assert one.call("file_write", path="notes", content="# Facts\n" + part["content"])["code"] == "conflict"
    assert (project / "notes").read_text() == text

    while part["next_offset"] is not None:
        part = one.call("file_read", path="notes", offset=part["next_offset"], max_bytes=20_000)
    written = one.call("file_write", path="notes", content="a", expected_digest=part["digest"])
    assert one.call("file_write", path="notes", content="b", expected_digest=written["digest"])["outcome"] == "written"


def test_the_tools_do_not_open_the_files_of_the_store(project):
    store = project / "agents.db"
    with agent("--embedded=3", f"--store=sqlite:{store}", f"--project={project}", "--allow-path=.") as one:
        one.call("memory_edit", key="k", append="a")
        (project / "soft").symlink_to("agents.db")
        os.link(project / "agents.db-shm", project / "hard")
        for path in "agents.db", "./agents.db-wal", "agents.db-shm", "agents.db-journal", "soft", "hard":
            for tool, more in ("file_read", {}), ("file_edit", {"append": "a"}), ("file_write", {"content": "a"}):
                assert one.call(tool, path=path, **more)["code"] == "forbidden", (tool, path)
        subprocess.run([binary(), "memory", "put", f"--store=sqlite:{store}", "k", "b"], check=True, timeout=LIMIT)
        assert one.call("memory_read", key="k")["value"] == "b"


@pytest.mark.parametrize("has_project", [False, True])
def test_every_spelling_of_an_existing_file_takes_its_own_lock(options, tmp_path, project, monkeypatch, has_project):
    file = project / "AGENTS.md"
    file.touch()
    (project / "CLAUDE.md").symlink_to("AGENTS.md")
    monkeypatch.chdir(tmp_path if has_project else project)
    options = options if has_project else options[:1]
    names = ["AGENTS.md", "./AGENTS.md", "CLAUDE.md", str(file)]
    with agent(*options) as one, agent(*options) as other, redfence.shared(directory=tmp_path / "shared") as rf:
        for held in names:
            lock_id = one.call("lock_acquire", resource=held, purpose="rewrite", wait_s=30)["lock_id"]
            assert len(one.call("lock_list")["locks"]) == 1
            for name in names:
                assert other.call("lock_acquire", resource=name, purpose="other")["code"] == "busy", (held, name)
            with pytest.raises(redfence.Busy):
                rf.update_file(file, lambda _: "program", wait=0)
            assert one.call("lock_release", lock_id=lock_id)["outcome"] == "released"
            eventually(lambda: not one.call("lock_list")["locks"])


def test_a_file_below_a_missing_directory_is_missing(one):
    assert one.call("file_read", path="a/b/notes")["exists"] is False
    assert "create no directory" in one.call("file_edit", path="a/b/notes", append="a")["hint"]


def test_a_record_of_json_lines_is_one_valid_line(one, project):
    one.call("file_edit", path="log.jsonl", append='{\r\n  "n": 1.10,\n  "s": " a\\n"\n}\n', json=True)
    for record in '{"n": 2,}', "{}\n{}":
        assert one.call("file_edit", path="log.jsonl", append=record, json=True)["code"] == "rejected"
    assert (project / "log.jsonl").read_text() == '{"n": 1.10,"s": " a\\n"}\n'


def test_valid_json_lines_stay_valid(one, project):
    file = project / "log.jsonl"
    file.write_text('{"n": 1}\n')
    for change in {"append": "prose"}, {"old": "1}", "new": "1"}:
        assert one.call("file_edit", path="log.jsonl", **change)["code"] == "rejected"
    one.call("file_edit", path="log.jsonl", append='{\n"n": 2\n}')
    assert file.read_text() == '{"n": 1}\n{"n": 2}\n'
    file.write_text("# a comment\n")
    one.call("file_edit", path="log.jsonl", append="prose")
    assert file.read_text() == "# a comment\nprose\n"


@pytest.mark.parametrize(
    ("allowed", "reached"),
    [
        (["notes"], ["notes"]),
        (["notes", "docs/"], ["notes", "docs/a"]),
        (["."], ["notes", "notes.old", ".env", "docs/a", "docs/secret"]),
        ([".git/config"], [".git/config", "docs/config"]),
    ],
)
def test_the_tools_reach_only_the_allowed_paths(options, project, allowed, reached):
    for directory in ".git", "docs/.git":
        (project / directory).mkdir(parents=True)
    (project / "docs/secret").symlink_to("../.env")
    (project / "docs/config").symlink_to("../.git/config")
    paths = ["notes", "notes.old", ".env", ".git/config", ".GIT/config", "docs/a", "docs/.git/config"]
    with agent(*options, *(f"--allow-path={path}" for path in allowed)) as one:
        for path in [*paths, "docs/secret", "docs/config"]:
            code = None if path in reached else "forbidden"
            assert one.call("file_read", path=path).get("code") == code, path
            assert one.call("file_edit", path=path, append="a").get("code") == code, path


def test_an_agents_lock_of_a_file_excludes_programs(options, command, tmp_path, project):
    file = project / "notes"
    with agent(*options, "--allow-path=notes") as one, redfence.shared(directory=tmp_path / "shared") as rf:
        with rf.lock(str(file), ttl=300):
            assert one.call("lock_status", resource="notes")["state"] == "held"
            assert one.call("lock_acquire", resource="notes", purpose="rewrite")["code"] == "busy"
            eventually(lambda: not rf.locked("notes"))

        lock_id = one.call("lock_acquire", resource="notes", purpose="rewrite", wait_s=30)["lock_id"]
        assert [lock["resource"] for lock in one.call("lock_list")["locks"]] == ["notes"]
        with pytest.raises(redfence.Busy):
            rf.update_file(file, lambda _: "program", wait=0)
        edit = [binary(), options[0], "edit", file, "--", "sh", "-c", "cat; echo c"]
        with subprocess.Popen(edit, stderr=subprocess.PIPE, text=True) as waiting:
            try:
                assert "held by rewrite" in waiting.stderr.readline()
                one.call("file_edit", path="notes", append="a")
                one.call("file_edit", path="notes", append="b", lock_id=lock_id)
            finally:
                released = one.call("lock_release", lock_id=lock_id)
        assert (released["outcome"], file.read_text()) == ("released", "a\nb\nc\n")


def test_a_cancelled_edit_stops_waiting(options, tmp_path, project):
    lock_name = str(project / "notes")
    with agent(*options, "--allow-path=notes") as one, redfence.shared(directory=tmp_path / "shared") as rf:
        with rf.lock(lock_name, ttl=300):
            one.start("file_edit", path="notes", append="cancelled")
            eventually(lambda: waiters(rf, lock_name))
            one.cancel_last_call()
            # The answer to a later call shows that the cancellation has been read.
            one.call("lock_list")
        one.call("file_edit", path="notes", append="a")
    assert (project / "notes").read_text() == "a\n"


def test_the_release_of_both_locks_reports_no_loss(options):
    with agent(*options, "--allow-path=notes") as one:
        for _ in range(30):
            lock_id = one.call("lock_acquire", resource="notes", purpose="rewrite", wait_s=30)["lock_id"]
            assert one.call("lock_release", lock_id=lock_id).get("outcome") == "released"


@pytest.mark.parametrize("is_absolute", [False, True])
def test_both_locks_of_a_file_end_if_one_is_broken(options, command, tmp_path, project, is_absolute):
    names = ["notes", str(project / "notes")]
    with agent(*options, "--allow-path=notes") as one, redfence.shared(directory=tmp_path / "shared") as rf:
        lock_id = one.call("lock_acquire", resource="notes", purpose="rewrite")["lock_id"]
        command("break", names[is_absolute], "--yes", "--reason=test").check_returncode()
        assert one.call("file_edit", path="notes", append="late", lock_id=lock_id)["code"] == "lock_lost"
        eventually(lambda: not any(map(rf.locked, names)))
    assert os.listdir(project) == []


def test_a_json_file_stays_valid_and_other_files_are_text(one, project):
    (project / "todo.json").write_text('[\n  "a"\n]\n')
    one.call("file_edit", path="todo.json", append='{"b": 1}', json=True)
    for change in {"append": "{", "json": True}, {"old": "]", "new": ""}, {"old": "absent", "new": "c"}:
        assert one.call("file_edit", path="todo.json", **change)["code"] == "rejected"
    assert (project / "todo.json").read_text() == '[\n  "a",\n  {"b": 1}\n]\n'
    for _ in range(2):
        one.call("file_edit", path="log.jsonl", append="{}")
    assert (project / "log.jsonl").read_text() == "{}\n{}\n"


def test_no_path_or_link_leads_outside(one, project):
    secret = project.parent / "project-secret"
    secret.write_text("secret")
    (project / "link").symlink_to(secret)
    (project / "dangling").symlink_to(project.parent / "new")
    (project / "up").symlink_to("..")
    os.link(secret, project / "hard")
    outside = ["../project-secret", str(secret), "link", "dangling", "up/new", "a/../../new", "../x://y"]
    for path in [*outside, "hard", "", "."]:
        code = "forbidden" if path in outside else "rejected"
        assert one.call("file_read", path=path)["code"] == code, path
        assert one.call("file_edit", path=path, append="a")["code"] == code, path
    assert secret.read_text() == "secret"
    assert sorted(os.listdir(project.parent)) == ["project", "project-secret", "shared"]


def test_an_edit_waits_for_another_agents_lock_but_not_for_its_own(one, options, tmp_path, project):
    lock_id = one.call("lock_acquire", resource="notes", purpose="rewrite")["lock_id"]
    with agent(*options, "--allow-path=.") as other, redfence.shared(directory=tmp_path / "shared") as rf:
        with ThreadPoolExecutor() as pool:
            waiting = pool.submit(other.call, "file_edit", path="notes", append="c")
            eventually(lambda: waiters(rf, "notes"))
            one.call("file_edit", path="notes", append="a")
            one.call("file_edit", path="notes", append="b", lock_id=lock_id)
            one.call("lock_release", lock_id=lock_id)
        assert waiting.result()["outcome"] == "written"
    assert one.call("file_edit", path="notes", append="late", lock_id=lock_id)["code"] == "lock_lost"
    assert (project / "notes").read_text() == "a\nb\nc\n"
