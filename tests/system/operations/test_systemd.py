"""The shipped units: systemd checks them, and their commands run as plain processes."""

import os
import re
import shlex
import socket
import subprocess

import pytest
from harness.programs import BINARY, CHECKOUT, require
from host import LIMIT, until

UNITS = ["redfence.service", "redfence-backup.service", "redfence-backup.timer"]


@pytest.fixture(autouse=True)
def installed(host):
    (host.folder / "redfence").symlink_to(BINARY)
    host.write("backup", "#!/bin/sh\necho done >>backups\n")
    (host.folder / "backup").chmod(0o755)
    for name in UNITS:
        text = (CHECKOUT / "deploy/systemd" / name).read_text()
        host.write(name, re.sub("/usr/local/bin|/run/redfence|/var/lib/redfence", str(host.folder), text))


def command(host, unit):
    return shlex.split(re.search("^ExecStart=(.*)", host.read(unit).replace("\\\n", ""), re.M)[1])


def test_systemd_accepts_the_units_and_the_user(host):
    verify = [require("systemd-analyze"), "verify", "--recursive-errors=no", *(host.folder / name for name in UNITS)]
    done = subprocess.run(verify, capture_output=True, text=True)
    assert (done.returncode, done.stderr) == (0, "")
    users = [require("systemd-sysusers"), f"--root={host.folder}", CHECKOUT / "deploy/systemd/redfence.sysusers"]
    (host.folder / "etc").mkdir()
    subprocess.run(users, check=True)
    assert host.read("etc/group").startswith("redfence:")


def test_the_server_notifies_systemd_and_admits_its_group(host):
    host.nodes()
    manager = host.stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM))
    manager.bind(str(host.folder / "notify"))
    manager.settimeout(LIMIT)
    server = host.start(*command(host, "redfence.service"), NOTIFY_SOCKET=manager.getsockname())
    assert manager.recv(99) == b"READY=1\n"
    assert (host.folder / "socket").stat().st_mode & 0o777 == 0o660
    curl = [require("curl"), "-fs", "--noproxy", "*", "--unix-socket", host.folder / "socket", "localhost/v1/locks"]
    subprocess.run(curl, check=True)
    if os.getuid() == 0:
        host.folder.chmod(0o755)
        for groups, code in [([os.getgid()], 0), ([], 7)]:
            assert subprocess.run(curl, user=65534, group=65534, extra_groups=groups).returncode == code
    server.terminate()
    assert manager.recv(99) == b"STOPPING=1\n" and server.wait(LIMIT) == 0


def test_the_job_runs_on_one_machine_of_three(host):
    host.nodes()
    machines = [host.start(*command(host, "redfence-backup.service")) for _ in range(3)]
    until(lambda: [machine.poll() for machine in machines].count(0) == 2)
    until(lambda: (host.folder / "backups").exists() and host.read("backups"))
    assert host.read("backups") == "done\n"
