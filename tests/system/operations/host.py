"""Runs redfence and its servers as an operator would, on loopback addresses."""

import fcntl
import json
import os
import subprocess
import time

import httpx
from harness.programs import BINARY, CHECKOUT, require
from harness.servers import Backend, Node
from rig import Rig

# Seconds after which a step is considered hung.
LIMIT = 180

http = httpx.Client(trust_env=False, timeout=60)


def until(condition):
    deadline = time.monotonic() + LIMIT
    while not (result := condition()):
        assert time.monotonic() < deadline, condition
        time.sleep(0.1)
    return result


def status(url):
    try:
        return http.get(url).status_code
    except httpx.TransportError:
        return None


def shared_server_has_exited(directory):
    """A shared server holds its lock file until its process ends."""
    try:
        with open(directory / "server.lock") as lock:
            fcntl.flock(lock, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except FileNotFoundError:
        pass
    return True


class Host(Rig):
    def __init__(self, stack):
        super().__init__(BINARY, True, stack)
        self.write("config.toml", "node-timeout = '5s'\nallow-weak-quorum = true")
        self.environment = {"REDFENCE_CONFIG": str(self.folder / "config.toml"), "HOME": str(self.folder)}

    def redfence(self, *arguments, code=0, wrapper=(), **variables):
        variables = {"PATH": os.environ["PATH"]} | self.environment | variables
        options = {"cwd": self.folder, "env": variables, "capture_output": True, "text": True, "timeout": LIMIT}
        done = subprocess.run([*wrapper, BINARY, *arguments], **options)
        assert done.returncode == code, done
        return done

    def start(self, *command, **variables):
        return self.spawn(*command, **self.environment | variables)

    def serve(self, *options, wrapper=()):
        address = f"127.0.0.1:{self.port()}"
        server = self.start(*wrapper, BINARY, "serve", f"--listen={address}", *options)
        server.url = f"http://{address}"
        until(lambda: server.poll() is not None or status(f"{server.url}/readyz") == 200)
        assert server.poll() is None
        return server

    def shared_directory(self):
        """A directory for `--shared`. Its server outlives the last client, so the test ends only after the server."""
        directory = self.folder / "shared"
        self.stack.callback(until, lambda: shared_server_has_exited(directory))
        return directory

    def node(self, *settings):
        return Node(self.stack, *settings)

    def nodes(self):
        nodes = [self.node() for _ in range(3)]
        self.environment["REDFENCE_NODES"] = ",".join(node.url for node in nodes)
        return nodes

    def backend(self, kind):
        """Starts a lock service and a store. Returns a function that cuts them off."""
        backend = Backend(self.stack, kind)
        self.environment["REDFENCE_STORE"] = backend.store
        self.environment["REDFENCE_NODES" if backend.url.startswith("redis") else "REDFENCE_BACKEND"] = backend.url
        return backend.cut

    def alerts(self, url):
        """The alerts that fire if this process keeps its present metrics for 20 minutes."""
        return self.firing([{"a": http.get(f"{url}/metrics").text}] * 41, interval=30)

    def firing(self, scrapes, interval):
        """The alerts that fire at any time. Each scrape maps instances to their metrics."""
        series = {}
        for index, scrape in enumerate(scrapes):
            for instance, text in scrape.items():
                for line in text.splitlines():
                    if line and not line.startswith("#"):
                        sample, value = line.rsplit(" ", 1)
                        name, _, labels = sample.partition("{")
                        key = f'{name}{{instance="{instance}",{labels or "}"}'
                        series.setdefault(key, ["stale"] * len(scrapes))[index] = f"{float(value):f}"
        assert series
        query = 'group by (alertname) (count_over_time(ALERTS{alertstate="firing"}[1d]))'
        test = {
            "interval": f"{interval}s",
            "input_series": [{"series": name, "values": " ".join(values)} for name, values in series.items()],
            "promql_expr_test": [{"expr": query, "eval_time": f"{interval * (len(scrapes) - 1)}s"}],
        }
        rules = str(CHECKOUT / "deploy/prometheus/redfence.rules.yml")
        self.write("test", json.dumps({"rule_files": [rules], "evaluation_interval": f"{interval}s", "tests": [test]}))
        command = [require("promtool"), "test", "rules", self.folder / "test"]
        # The test expects no sample, so promtool prints those that it finds.
        done = subprocess.run(command, capture_output=True, text=True)
        names = {part.split('"')[0] for part in (done.stdout + done.stderr).split('alertname="Redfence')[1:]}
        assert names or done.returncode == 0, done
        return names
