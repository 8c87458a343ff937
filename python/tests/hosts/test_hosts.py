"""The client inside real gunicorn, Celery, FastAPI and Jupyter."""

import os
import signal
import socket
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import httpx
import pytest
from celery import Celery
from jupyter_client.manager import KernelManager
from support import LIMIT, eventually

import redfence

HERE = Path(__file__).parent
USERS = range(32)


@pytest.fixture
def listener():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield listener


@pytest.fixture
def web(listener):
    url = f"http://127.0.0.1:{listener.getsockname()[1]}"
    with httpx.Client(base_url=url, timeout=LIMIT, trust_env=False, headers={"connection": "close"}) as web:
        yield web


@pytest.fixture
def start(rf, key, listener, tmp_path):
    paths = os.pathsep.join(map(str, [HERE, HERE.parent, Path(redfence.__file__).parents[1]]))
    environment = {**os.environ, "PYTHONPATH": paths, "REDFENCE_URL": rf.url, "KEY": key, "HOME": str(tmp_path)}
    hosts = []

    def start(command):
        arguments = [sys.executable, "-m", *command.split()]
        options = {"cwd": tmp_path, "pass_fds": [listener.fileno()], "start_new_session": True}
        hosts.append(subprocess.Popen(arguments, env=environment, **options))

    yield start
    for host in hosts:
        # A graceful stop can hang on a worker that is still starting.
        os.killpg(host.pid, signal.SIGKILL)
        host.wait(LIMIT)


def check_visits(rf, key, visit_all):
    for user in USERS:
        rf.memory.write(f"{key}/{user}", user)
    assert list(visit_all()) == [[user, "not_held", True] for user in USERS]
    assert rf.memory.get(key) == len(USERS)


@pytest.mark.parametrize("options", ["preloaded:wsgi", "--threads 4 preloaded:wsgi", "-k gevent green:wsgi"])
def test_gunicorn_with_preload(rf, key, start, listener, web, options):
    start(f"gunicorn --preload -w 4 -b fd://{listener.fileno()} {options}")
    with ThreadPoolExecutor(8) as browsers:
        check_visits(rf, key, lambda: browsers.map(lambda user: web.get(f"/?{user}").json(), USERS))


UNDER_GEVENT = """
from gevent import monkey
monkey.patch_all()
import os, pathlib, signal, sys, redfence
rf = redfence.shared(directory=sys.argv[1])
rf.memory.write("kept", 7)
if os.fork() == 0:
    os.kill(int(pathlib.Path(sys.argv[1], "server.pid").read_text()), signal.SIGKILL)
    print(rf.memory.get("kept"))
"""


def test_shared_starts_and_restarts_its_server_under_gevent(tmp_path):
    assert subprocess.check_output([sys.executable, "-c", UNDER_GEVENT, tmp_path]) == b"7\n"


@pytest.mark.parametrize(("patch", "warnings"), [("monkey.patch_all()", 1), ("pass", 0)])
def test_gevent_gets_one_warning_if_it_has_replaced_threads(server, key, patch, warnings):
    script = f"""
from gevent import monkey
{patch}
import sys, redfence
for _ in range(2):
    with redfence.Client(sys.argv[1]) as rf, rf.lock(sys.argv[2]):
        pass
"""
    ran = subprocess.run([sys.executable, "-c", script, server.url, key], capture_output=True, text=True, check=True)
    assert ran.stderr.count("blocks in C") == warnings


def test_celery_prefork(rf, key, start, nodes):
    broker = nodes.split(",")[0] + "/1"
    start(f"celery -A queued -b {broker} --result-backend {broker} worker -c 3 --max-tasks-per-child 8")
    with Celery(broker=broker, backend=broker) as app:
        check_visits(rf, key, lambda: [sent.get(LIMIT) for sent in [app.send_task("visit", [u]) for u in USERS]])


@pytest.mark.parametrize("loop", ["asyncio", "uvloop"])
def test_fastapi_frees_the_lock_of_an_abandoned_stream(rf, key, start, listener, web, loop):
    start(f"uvicorn --fd {listener.fileno()} --loop {loop} streaming:app")
    for route in ("/blocking", "/async"):
        with web.stream("GET", route) as response:
            lines = response.iter_lines()
            assert next(lines) == "line" and eventually(lambda: rf.locked(key))
        with rf.lock(key) as lease:
            assert lease.held


def test_a_frozen_fastapi_request_whose_lock_is_in_a_dependency_changes_nothing(rf, key, start, listener, web):
    start(f"uvicorn --fd {listener.fileno()} dependency:app")
    assert web.post("/count?freezes=false").json() == 1
    with ThreadPoolExecutor(1) as browser:
        response = browser.submit(web.post, "/count?freezes=true")
        frozen = eventually(lambda: rf.memory.get(f"{key}/frozen"))
        with rf.lock(key):
            rf.memory.write(key, rf.memory.get(key) + 100)
        os.kill(frozen, signal.SIGCONT)
        assert response.result().status_code == 500
    assert rf.memory.get(key) == 101


@contextmanager
def run_kernel(cwd):
    """Uses Unix sockets, because Jupyter picks its TCP ports long before the kernel binds them."""
    with tempfile.TemporaryDirectory() as sockets:
        manager = KernelManager(transport="ipc", ip=f"{sockets}/kernel")
        manager.start_kernel(cwd=cwd)
        client = manager.client()
        try:
            client.start_channels()
            client.wait_for_ready(LIMIT)
            yield client
        finally:
            client.stop_channels()
            manager.shutdown_kernel(now=True)


@pytest.mark.parametrize("constructor", ["local()", "shared(directory='.')"])
def test_the_stop_button_of_jupyter(constructor, tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    with run_kernel(cwd=str(tmp_path)) as kernel:

        def interrupt(message):
            if "waiting" in message["content"].get("text", ""):
                kernel.parent.interrupt_kernel()

        def error_of(cell):
            reply = kernel.execute_interactive(cell, timeout=2 * LIMIT, output_hook=interrupt, stop_on_error=False)
            return reply["content"].get("ename")

        assert error_of(f"import redfence; rf = redfence.{constructor}; rf.memory.write('kept', 1)") is None
        # With a maximum hold the lease could end, so the nested acquisition waits instead of failing.
        waits = "with rf.lock('a', ttl=300, max_hold=900): print('waiting', flush=True); rf.acquire('a', ttl=300)"
        assert error_of(waits) == "KeyboardInterrupt"
        assert error_of("async with rf.asynchronous.lock('a'): assert rf.memory.get('kept') == 1") is None
