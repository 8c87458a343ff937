"""Follows docs/operations/services.md under systemd. It changes the system, so only scripts/guest runs it."""

import os
import pwd
import re
import subprocess
import sys
import time
import unittest
from pathlib import Path

import redfence

SOURCE = Path(__file__).resolve().parents[4]
URL = "unix:/run/redfence/socket"
PORTS = [7101, 7102, 7103]


def run(*command, **options):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True, **options).stdout.strip()


def server_id():
    return run("systemctl", "show", "--value", "--property=MainPID", "redfence")


def until(condition):
    deadline = time.monotonic() + 300
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.2)


def is_active():
    return subprocess.run(["systemctl", "--quiet", "is-active", "redfence"]).returncode == 0


def setUpModule():
    for port in PORTS:
        run("systemd-run", f"--unit=node-{port}", "--service-type=notify", "redis-server", "--port", str(port),
            "--supervised", "systemd", "--save", "")  # fmt: skip
    nodes = ",".join(f"127.0.0.1:{port}" for port in PORTS)
    sections = (SOURCE / "docs/operations/services.md").read_text().split("\n## ")
    [systemd] = [section for section in sections if section.startswith("systemd\n")]
    for commands in re.findall(r"```sh\n(.*?)```", systemd, re.DOTALL):
        run("sh", "-ec", re.sub(r"(?<=REDFENCE_NODES=)[^']+", nodes, commands), cwd=SOURCE / "deploy/systemd")


def tearDownModule():
    run("systemctl", "stop", "redfence", "redfence-backup.timer", *(f"node-{port}" for port in PORTS))


class Units(unittest.TestCase):
    def test_a_lease_survives_a_reload_a_restart_and_a_crash(self):
        with redfence.Client(URL) as rf, rf.lock("plan", ttl=60) as lease:
            for count, action in enumerate([["reload"], ["restart"], ["kill", "--signal=KILL"]], 1):
                before = server_id()
                run("systemctl", *action, "redfence")
                if action != ["reload"]:
                    until(lambda before=before: server_id() not in ("0", before) and is_active())
                self.assertEqual(rf.memory.update("plan", lambda n: (n or 0) + 1, lease=lease), count)

    def test_only_the_group_can_connect(self):
        connect = [sys.executable, "-c", f"import socket; socket.socket(socket.AF_UNIX).connect({URL[5:]!r})"]
        run(*connect, user=65534, group=65534, extra_groups=["redfence"])
        refused = subprocess.run(connect, user=65534, group=65534, extra_groups=[], capture_output=True, text=True)
        self.assertIn("PermissionError", refused.stderr)

    def test_the_backup_unit_runs_its_job_under_the_lock(self):
        job = Path("/usr/local/bin/backup")
        job.write_text('#!/bin/sh\necho "$REDFENCE_TOKEN" >/tmp/backup\n')
        job.chmod(0o755)
        run("systemctl", "start", "redfence-backup.service")
        self.assertGreater(int(Path("/tmp/backup").read_text()), 0)
        self.assertEqual(os.stat("/tmp/backup").st_uid, pwd.getpwnam("redfence").pw_uid)
        self.assertEqual(run("systemctl", "is-active", "redfence-backup.timer"), "active")


if __name__ == "__main__":
    assert SOURCE == Path("/source"), "run scripts/guest instead"
    unittest.main(verbosity=2)
