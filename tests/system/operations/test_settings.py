"""Options and variables for running redfence as a service."""

import json
import re
import ssl
import subprocess
import threading
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import pytest
from harness.programs import BINARY, CHECKOUT
from host import http, until
from pods import certificate


def test_logs_messages_and_errors_are_json_lines(host):
    nodes = host.nodes()
    variables = {"REDFENCE_LOG_FORMAT": "json", "REDFENCE_PREFIX": "a", "RUST_LOG": "info"}
    text = host.redfence("run", "job", "--", "true", **variables).stderr
    for node in nodes:
        node.cut()
    text += host.redfence("ready", "--log-format=json", code=69).stderr
    records = [json.loads(line) for line in text.splitlines()]
    assert all(record.keys() >= {"timestamp", "level", "target", "message"} for record in records)
    assert [records[0]["level"], records[-1]["level"]] == ["WARN", "ERROR"] and "next:" in records[-1]["message"]
    assert any(record.get("resource") == "job" for record in records)


@pytest.mark.parametrize(
    ("name", "advice"),
    [
        ("PREFIX", "set prefix in the configuration file"),
        ("NODE_TIMEOUT_MS", "pass --node-timeout"),
        ("TTL", "pass --ttl"),
        ("NODE", "REDFENCE_NODES?"),
        ("NAMESAPCE", "REDFENCE_NAMESPACE?"),
        ("STORE_URL", "REDFENCE_STORE?"),
        ("NO_UPGRADE", "REDFENCE_NO_UPGRADE_NODES?"),
        ("LOG_LEVEL", "RUST_LOG"),
    ],
)
def test_a_variable_that_looks_like_a_setting_gets_a_warning(host, name, advice):
    text = host.redfence("run", "job", "--", "true", code=78, **{f"REDFENCE_{name}": "hunter2"}).stderr
    assert f"REDFENCE_{name} is ignored" in text and advice in text and "hunter2" not in text


@pytest.mark.parametrize("name", ["NODE", "NDOES"])
def test_a_misspelt_variable_gets_a_warning_beside_the_right_one(host, name):
    host.nodes()
    assert f"REDFENCE_{name} is ignored" in host.redfence("init", **{f"REDFENCE_{name}": "127.0.0.1:1"}).stderr


def test_other_variables_get_none(host):
    rows = (CHECKOUT / "crates/redfence-cli/README.md").read_text().splitlines()
    names = re.findall(r"REDFENCE_\w+", "".join(row for row in rows if row.startswith("| `") and "Ignored" not in row))
    variables = dict.fromkeys(names + [f"REDFENCE_{name}" for name in ("VERSION", "SERVICE_HOST", "TTL")], "1")
    variables |= host.environment | {"REDFENCE_LOG_FORMAT": "text", "REDFENCE_SHARED": ""}
    text = host.redfence("run", "job", "--ttl=1s", "--json", "--", "true", code=2, **variables).stderr
    assert len(names) > 20 and "does not support --json" in text and "ignored" not in text


def test_doctor_can_require_an_existing_deployment(host):
    host.nodes()
    for command, create in [(["--watch=1ms"], ["init"]), (["--store=sqlite:a", "--watch=1ms"], None)]:
        report = json.loads(host.redfence("doctor", *command, "--require-existing", "--json", code=2).stdout)
        assert [finding["check"] for finding in report["findings"]].count("missing") == 1
        host.redfence(*create or ["memory", "--store=sqlite:a", "put", "key", "1"])
    del host.environment["REDFENCE_NODES"]
    host.redfence("doctor", "--store=sqlite:a", "--require-existing")
    host.redfence("doctor", "--shared=./typo", "--require-existing", code=2)
    assert not (host.folder / "typo").exists()


def test_behind_a_tls_proxy_a_server_needs_tokens_but_no_certificate(host):
    token = "a" * 32
    host.write("tokens", json.dumps([{"name": "app", "token": token, "rights": ["lock"]}]))
    serve = ["serve", "--embedded=3", f"--listen=0.0.0.0:{(port := host.port())}"]
    assert "--behind-tls-proxy" in host.redfence(*serve, "--tokens=tokens", code=78).stderr
    assert "--tokens" in host.redfence(*serve, "--behind-tls-proxy", code=2).stderr
    host.start(BINARY, *serve, "--tokens=tokens", "--behind-tls-proxy")
    until(lambda: "http://" in host.read("log"))
    for headers, code in [({}, 401), ({"authorization": f"Bearer {token}"}, 200)]:
        assert http.get(f"http://127.0.0.1:{port}/v1/locks", headers=headers).status_code == code


def test_the_metrics_port_has_a_health_check_and_the_metrics_at_its_root(host):
    address = f"127.0.0.1:{host.port()}"
    host.serve("--embedded=3", f"--metrics={address}")
    assert http.get(f"http://{address}/healthz").text == "ok\n"
    assert "redfence_build_info" in http.get(f"http://{address}/").text


def test_a_waiting_run_reaps_the_children_that_it_inherits(host):
    host.nodes()
    host.redfence("acquire", "job", "--ttl=1h")
    script = 'sleep 999 & echo $! >child; exec "$0" run job --label=standby -- true'
    run = host.start("sh", "-c", script, BINARY)
    until(lambda: "standby" in host.redfence("status", "job", "--json").stdout)
    child = host.read("child").strip()
    subprocess.run(["sh", "-c", f"kill {child}"], check=True)
    until(lambda: not Path("/proc", child).exists())
    assert run.poll() is None


def test_traces_reach_a_collector_with_a_private_certificate(host):
    class Collector(BaseHTTPRequestHandler):
        def do_POST(self):
            bodies.append(self.rfile.read(int(self.headers["content-length"])))
            self.send_response(204)
            self.end_headers()

    host.nodes()
    bodies, context = [], ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    chain, key = map(str, certificate(host.folder, "IP:127.0.0.1"))
    context.load_cert_chain(chain, key)
    context.load_verify_locations(chain)
    context.verify_mode = ssl.CERT_REQUIRED
    server = host.stack.enter_context(HTTPServer(("127.0.0.1", 0), Collector))
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever).start()
    host.stack.callback(server.shutdown)
    settings = {"ENDPOINT": f"https://127.0.0.1:{server.server_port}", "CERTIFICATE": chain}
    settings |= {"CLIENT_CERTIFICATE": chain, "CLIENT_KEY": key}
    variables = {f"OTEL_EXPORTER_OTLP_{name}": value for name, value in settings.items()}
    done = host.redfence("run", "job", "--", "true", OTEL_BSP_EXPORT_TIMEOUT="60000", **variables)
    assert b"lock.acquire" in b"".join(bodies), done
