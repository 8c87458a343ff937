"""Both builds count the attempts of a task alike, and report the same status."""

from pathlib import Path
from typing import Any

import httpx
import pytest
from harness.programs import BINARY, CHECKOUT
from released.marks import since

from .processes import Client, claim_task, python_client

pytestmark = pytest.mark.long

Servers = tuple[httpx.Client, httpx.Client]


def status(servers: Servers, task: str = "report") -> Any:
    """What both servers report. It has a time, which is left out."""
    one, other = (http.get("/v1/tasks/jobs/status", params={"task": task}).json() for http in servers)
    assert one == other
    assert one.pop("since_ms") > 0
    return one


def give_back(http: httpx.Client, claim: Any, **fields: object) -> None:
    body = {"task": claim["task"], "number": claim["number"], **fields}
    http.post("/v1/tasks/jobs/give-back", json=body).raise_for_status()


@since("0.7.0")
def test_a_postponed_claim_uses_no_attempt_in_the_other_release(servers: Servers) -> None:
    one, other = servers
    assert status(servers) == {"state": "waiting", "attempts": 0}
    give_back(one, claim_task(other).json(), use_attempt=False, error="rate limited")
    assert status(servers) == {"state": "waiting", "attempts": 0, "error": "rate limited"}

    claim = claim_task(other).json()
    assert (claim["number"], claim["attempt"]) == (2, 1)
    assert status(servers) == {"state": "claimed", "attempts": 1, "error": "rate limited"}
    give_back(one, claim, use_attempt=False, delay_ms=3_600_000)
    assert status(servers) == {"state": "delayed", "attempts": 0, "error": "rate limited"}
    assert claim_task(other).status_code == 204


@since("0.7.0")
def test_a_permanent_failure_is_retried_with_every_attempt_by_the_other_release(servers: Servers) -> None:
    one, other = servers
    one.post("/v1/tasks/jobs/cancel", json={"task": "report"}).raise_for_status()
    one.post("/v1/tasks/jobs", json={"task": "limited", "payload": "", "max_attempts": 3}).raise_for_status()
    give_back(one, claim_task(one).json(), permanent=True, error="invalid input")
    assert status(servers, "limited") == {"state": "dead", "attempts": 1, "error": "invalid input"}
    assert claim_task(other).status_code == 204

    other.post("/v1/tasks/jobs/retry", json={"task": "limited"}).raise_for_status()
    for attempt, http in enumerate((one, other, one), start=1):
        claim = claim_task(http).json()
        assert claim["attempt"] == attempt
        give_back(http, claim, error=f"failure {attempt}")
    assert status(servers, "limited") == {"state": "dead", "attempts": 3, "error": "failure 3"}


@since("0.7.0")
def test_a_claim_that_is_resent_to_the_other_release_keeps_its_attempt(servers: Servers) -> None:
    one, _ = servers
    give_back(one, claim_task(one).json())
    body = {"holder": "worker", "claim_ms": 300_000}
    for http in servers:
        claim = http.post("/v1/tasks/jobs/claim", json=body, headers={"idempotency-key": "resent"}).json()
        assert (claim["number"], claim["attempt"]) == (2, 2)


# The task meets a rate limit, and then returns a value that cannot be stored.
WORKER = """
import sys, redfence
with redfence.Client(sys.argv[1]) as rf:
    tasks = rf.tasks("jobs")
    tasks.add("report")
    tasks.claim("worker", 300).give_back(use_attempt=False, error="rate limited")
    status = tasks.status("report")
    assert (status.state, status.attempts, status.error) == ("waiting", 0, "rate limited"), status

    attempts = []
    def work(claim):
        attempts.append(claim.attempt)
        return "no dict"
    tasks.work(work)
    assert attempts == [1], attempts
    status = tasks.status("report")
    assert (status.state, status.attempts) == ("dead", 1), status
"""


@pytest.mark.parametrize("package", ["old-package", "new-package"])
@since("0.7.0")
def test_a_worker_counts_attempts_through_the_server_of_the_other_release(
    old: Client, new: Client, old_binary: Path, old_checkout: Path, package: str
) -> None:
    server, build = (new, (old_checkout, old_binary)) if package == "old-package" else (old, (CHECKOUT, BINARY))
    with server.serve() as http, python_client(*build, WORKER, str(http.base_url)) as worker:
        assert worker.wait() == 0
