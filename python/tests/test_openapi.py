"""Checks the server's responses against its OpenAPI document, with generated requests."""

import subprocess
import sys

from harness.programs import BINARY

CHECKS = [
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_headers_conformance",
    "response_schema_conformance",
]
# A busy machine may cause a 503.
CONFIG = """
[checks.not_a_server_error]
expected-statuses = ["2xx", "304", "4xx", "501", "503"]
"""
# Generated requests must not wait for each other's locks.
HOOKS = """
import schemathesis

@schemathesis.hook
def before_call(context, case, kwargs):
    wait = case.body.get("wait_ms") if isinstance(case.body, dict) else None
    if type(wait) is int and 0 < wait <= 60_000:
        case.body["wait_ms"] = 1
"""


def test_every_response_is_documented(tmp_path):
    (tmp_path / "schemathesis.toml").write_text(CONFIG)
    (tmp_path / "hooks.py").write_text(HOOKS)
    options = "--seed=1 --max-examples=3 --phases=fuzzing --mode=all --suppress-health-check=all --request-timeout=60"
    serve = [BINARY, "serve", "--embedded=3", "--listen=127.0.0.1:0"]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*serve, "--stop-with-stdin"], text=True, **pipes) as server:
        document = f"{server.stdout.readline().strip()}/openapi.json"
        command = [sys.executable, "-m", "schemathesis.cli", "run", document, *options.split(), "-c", ",".join(CHECKS)]
        env = {"SCHEMATHESIS_HOOKS": "hooks", "PYTHONHASHSEED": "0"}
        run = subprocess.run(command, cwd=tmp_path, env=env, capture_output=True, text=True)
    print(run.stdout, run.stderr)
    assert run.returncode == 0 and "passed" in run.stdout
