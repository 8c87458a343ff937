"""Prometheus runs the dashboard's queries and the alert rules, beside the Python clients of one server."""

import json
import signal
import sys

import pytest
from harness.programs import CHECKOUT, require
from host import http, status, until

import redfence

DASHBOARD = json.loads((CHECKOUT / "deploy/grafana/dashboards/redfence.json").read_text())

LATE_WRITES = "Late writes rejected, 24 h"

PAUSED_HOLDER = """
import os, signal, sys, redfence
with redfence.Client(sys.argv[1]) as rf, rf.lock("plan", ttl=2) as lease:
    rf.memory.read("plan", lease=lease)
    open("has-read", "w").close()
    os.kill(os.getpid(), signal.SIGSTOP)
    rf.memory.write("plan", "late", lease=lease)
"""


class Prometheus:
    def __init__(self, host, server):
        scrape = {"job_name": "redfence", "static_configs": [{"targets": [server.url.removeprefix("http://")]}]}
        settings = {
            "global": {"scrape_interval": "250ms", "evaluation_interval": "250ms"},
            "rule_files": [str(CHECKOUT / "deploy/prometheus/redfence.rules.yml")],
            "scrape_configs": [scrape],
        }
        host.write("prometheus.yml", json.dumps(settings))
        address = f"127.0.0.1:{host.port()}"
        files = ["--config.file=prometheus.yml", "--storage.tsdb.path=samples"]
        host.start(require("prometheus"), *files, f"--web.listen-address={address}", "--log.level=error")
        self.url = f"http://{address}"
        until(lambda: status(f"{self.url}/-/ready") == 200 and self.value("redfence_build_info"))

    def value(self, query):
        """The sum of the series, or None if there is none."""
        series = http.get(f"{self.url}/api/v1/query", params={"query": query}).json()["data"]["result"]
        return sum(float(each["value"][1]) for each in series) if series else None

    def panel(self, title):
        [panel] = [panel for panel in DASHBOARD["panels"] if panel["title"] == title]
        return self.value(panel["targets"][0]["expr"].replace("$instance", ".*").replace("$__rate_interval", "5m"))

    def alerts(self):
        return self.value('ALERTS{alertname="RedfenceFenceRejection", alertstate="firing"}')


@pytest.fixture
def server(host):
    return host.serve("--embedded=3", "--store=sqlite:memory.db")


@pytest.fixture
def rf(server):
    with redfence.Client(server.url) as rf:
        yield rf


def test_the_panels_follow_python_clients_and_a_late_write_fires_the_alert(host, server, rf):
    prometheus = Prometheus(host, server)

    def has_moved():
        rf.memory.update("count", lambda count: (count or 0) + 1)
        with pytest.raises(redfence.Conflict):
            rf.memory.write("count", 0, expected=0)
        with rf.lock("busy"), redfence.Client(server.url) as rival, pytest.raises(redfence.Busy):
            rival.lock("busy", wait=0).__enter__()
        panels = ["Writes and updates", "Conflicts per update", "Acquisitions that gave up"]
        return all((prometheus.panel(title) or 0) > 0 for title in panels)

    until(has_moved)
    assert (prometheus.panel(LATE_WRITES), prometheus.alerts()) == (0, None)

    holder = host.start(sys.executable, "-c", PAUSED_HOLDER, server.url, PYTHONPATH=":".join(sys.path))
    until((host.folder / "has-read").exists)
    rf.memory.update("plan", lambda _: "new", lock=True, wait=60)
    holder.send_signal(signal.SIGCONT)
    assert holder.wait() != 0 and rf.memory.get("plan") == "new"
    until(lambda: prometheus.panel(LATE_WRITES) == 1 and prometheus.alerts() == 1)
    until(lambda: prometheus.panel("Retries, rejections, duplicates") > 0)


@pytest.mark.parametrize("write", ["value", "result"])
def test_a_write_under_a_claim_that_has_ended_is_late(server, rf, write):
    tasks = rf.tasks("jobs")
    tasks.add("a")
    claim = tasks.claim("worker")
    tasks.cancel("a")
    with pytest.raises(redfence.StaleClaim if write == "result" else redfence.LeaseLost):
        if write == "value":
            rf.memory.write("plan", "late", lease=claim)
        else:
            claim.complete({"plan": "late"})
    assert 'redfence_client_writes_total{outcome="lost"} 1\n' in http.get(f"{server.url}/metrics").text
