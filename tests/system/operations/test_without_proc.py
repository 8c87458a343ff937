"""`redfence run` on a system without /proc, such as macOS."""

import subprocess

import pytest

# Only the program's own path remains, which macOS provides in another way.
HIDE_PROC = 'mount -t tmpfs none /proc && mkdir /proc/self && ln -s "$0" /proc/self/exe'


def test_a_job_under_nohup_survives_a_hang_up(host):
    if subprocess.run(f"unshare -rm sh -c '{HIDE_PROC}'", shell=True, capture_output=True).returncode != 0:
        pytest.skip("hiding /proc needs a private mount namespace")
    host.nodes()
    wrapper = ["unshare", "-rm", "sh", "-c", f'{HIDE_PROC} && exec nohup "$0" "$@"']
    done = host.redfence("run", "job", "--", "sh", "-c", "kill -HUP $$; echo survived", wrapper=wrapper)
    assert done.stdout == "survived\n"
