"""The TypeScript example and its guide, against a server behind a faulty proxy."""

import json
import re
import shutil
import signal
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from itertools import count
from tempfile import TemporaryDirectory

import pytest
from harness.programs import CHECKOUT
from node_tools import MODULES, TSC, node_project
from proxy import Proxy, _Handler, response
from support import LIMIT, eventually

import redfence
from redfence.server import binary

TSC_OPTIONS = ["--noEmit", "--strict", "--skipLibCheck", "--allowImportingTsExtensions", "--types", "node"]
SNIPPET = re.findall(r"```ts\n(.*?)```", (CHECKOUT / "docs/serve.md").read_text(), re.DOTALL)[0]


@pytest.mark.parametrize("form", ["source", "compiled"])
def test_the_guide_runs(rig, form):
    documented = "http://127.0.0.1:7420"
    assert documented in SNIPPET
    (rig.project / "guide.mts").write_text(SNIPPET.replace(documented, rig.proxy.url))
    if form == "compiled":
        run(rig.project, TSC, "--noCheck", "--rewriteRelativeImportExtensions", "guide.mts")
    printed = run(rig.project, "node", "guide.mjs" if form == "compiled" else "guide.mts")
    assert printed == "[ 'step 1' ]\n" and printed in SNIPPET
    assert rig.rf.memory.get("threads/42") == ["step 1"]


def test_the_guide_and_the_generated_types_pass_the_type_checker(rig):
    run(rig.project, MODULES / ".bin/openapi-typescript", f"{rig.proxy.url}/openapi.json", "--output", "api.d.mts")
    run(rig.project, TSC, *TSC_OPTIONS, "generated_types.mts", "main.mts")


STREAMED_TURNS = """
import { Redfence } from "./redfence.mts";

const rf = new Redfence(process.argv[1]);
async function turn(name, wrap, read) {
  let answer;
  const answered = new Promise((resolve) => (answer = resolve));
  const result = await rf.withLock("thread", async (lease) => wrap(new ReadableStream({
    async start(stream) {
      await answered;
      stream.enqueue(Buffer.from(name));
      await rf.update(lease, "thread", (turns = []) => [...turns, name]);
      stream.close();
    },
  })));
  answer();
  console.log(await read(result));
}
const respond = (stream) => new Response(stream, { status: 201 });
await turn("a", respond, async (response) => `${response.status} ${await response.text()}`);
await turn("b", (stream) => stream, (stream) => new Response(stream).text());
await turn("c", respond, (response) => response.body.cancel().then(() => "left"));
await rf.withLock("thread", async () => {});
"""


def test_the_lock_follows_a_streamed_answer_even_if_its_reader_leaves(rig):
    printed = run(rig.project, "node", "--input-type=module", "--eval", STREAMED_TURNS, rig.proxy.url)
    assert printed == "201 a\nb\nleft\n"
    assert rig.rf.memory.get("thread") == ["a", "b", "c"]


def test_reported_successes_equal_applied_writes(rig):
    writers, requests = [rig.writer(ttlMs=2000) for _ in range(3)], count()

    def pause():
        for writer in writers:
            writer.send_signal(signal.SIGSTOP)
        rig.take_over()
        for writer in writers:
            writer.send_signal(signal.SIGCONT)

    def lossy(forward):
        reply = forward()
        # Each lost grant blocks the lock for a TTL, so only the first is lost.
        return reply if b"lease_id" in reply or next(requests) % 4 else b""

    def write(writer):
        applied, lines = [], (f"{writer.pid}-{number}" for number in range(100))
        while len(applied) < 10:
            outcome = writer.ask(line := next(lines))
            assert outcome.startswith(("applied", "failed"))
            applied += [line] * (outcome == "applied")
        return applied

    def restart_and_plan_pause():
        rig.restart()
        rig.proxy.lose_response("PUT", pause)

    rig.proxy.otherwise = lossy
    rig.proxy.lose_response("POST /v1/leases ")
    rig.proxy.lose_response("PUT", restart_and_plan_pause)
    with ThreadPoolExecutor(3) as pool:
        reported = [line for lines in pool.map(write, writers) for line in lines]
    assert sorted(rig.rf.memory.get("a/list")) == sorted(reported)


def test_a_write_that_arrives_after_the_next_holder_is_refused(rig):
    def late(forward):
        rig.release(forward.__self__.headers["redfence-lease"])
        rig.take_over()
        return forward()

    rig.proxy.once("PUT", late)
    assert rig.writer().ask("late").startswith(("failed: lost", "failed: fenced"))
    assert rig.rf.memory.get("a/list") is None


def test_a_conflict_is_recomputed_and_a_refused_resend_is_unknown(rig):
    def overtaken(forward):
        rig.rf.memory.write("a/list", ["other"])
        return forward()

    def refused(_):
        return response(401, b'{"code": "unauthorized", "detail": "revoked"}')

    writer = rig.writer()
    rig.proxy.once("PUT", overtaken)
    assert writer.ask("first") == "applied"
    rig.proxy.once("PUT", refused)
    assert writer.ask("second") == "failed: unauthorized: revoked"
    rig.proxy.lose_response("PUT")
    rig.proxy.once("PUT", refused)
    assert writer.ask("third") == "unknown"
    assert rig.rf.memory.get("a/list") == ["other", "first", "third"]


def test_a_lease_is_renewed_and_its_loss_aborts_the_work(rig):
    rig.proxy.lose_response("heartbeat")
    holder = rig.writer(ttlMs=6000)
    lease = holder.ask("hold")
    assert rig.writer(waitMs=7000).ask("other").startswith("failed: contended")
    rig.release(lease)
    assert holder.answer().startswith("failed: lost")


def test_the_deadline_aborts_the_work_if_heartbeats_get_no_answer(rig):
    over = threading.Event()
    rig.stack.callback(over.set)
    rig.proxy.otherwise = lambda forward: over.wait() and b"" if "heartbeat" in forward.__self__.path else forward()
    holder = rig.writer(ttlMs=1000)
    eventually(lambda: not holder.ask("hold").startswith("failed"))
    assert holder.answer() == "failed: the lease has expired"


def test_a_lease_ends_while_the_machine_sleeps(rig):
    assert rig.writer().ask("sleep") == "failed: the lease has expired"
    assert rig.rf.memory.get("a/list") is None


@pytest.fixture(scope="module")
def project(tmp_path_factory):
    folder = node_project(tmp_path_factory.mktemp("project"))
    shutil.copy(CHECKOUT / "examples/node/redfence.mts", folder)
    (folder / "main.mts").write_text(SNIPPET)
    return folder


@pytest.fixture
def rig(project):
    with ExitStack() as stack:
        rig = Rig(project, stack)
        yield rig
    assert not rig.proxy.rules, "a fault was never injected"


def run(folder, *command):
    ran = subprocess.run(command, cwd=folder, stdout=subprocess.PIPE, text=True, timeout=3 * LIMIT)
    assert ran.returncode == 0, ran.stdout
    return ran.stdout


class Rig:
    """A server whose locks and memory survive a restart, its proxy, and a direct client."""

    def __init__(self, project, stack):
        self.project, self.stack = project, stack
        self.data = stack.enter_context(TemporaryDirectory())
        self.url = f"unix:{self.data}/socket"
        self.serve()
        self.rf = stack.enter_context(redfence.Client(self.url))
        self.proxy = stack.enter_context(Proxy(self.url))
        self.proxy.RequestHandlerClass = FetchHandler
        stack.callback(self.proxy.shutdown)

    def serve(self):
        storage = [f"--data-dir={self.data}", f"--store=sqlite:{self.data}/memory.sqlite"]
        self.server = self.start(binary(), "serve", f"--listen={self.url}", *storage)
        assert self.server.answer() == self.url

    def restart(self):
        self.server.kill()
        self.server.wait()
        self.serve()

    def writer(self, **options):
        return self.start("node", self.project / "writer.mjs", self.proxy.url, json.dumps({"ttlMs": 60_000, **options}))

    def take_over(self):
        with self.rf.lock("a/lock", wait=LIMIT) as lease:
            self.rf.memory.read("a/list", lease=lease)

    def release(self, lease):
        self.rf.transport.call("DELETE", f"/v1/leases/{lease}")

    def start(self, *command):
        process = self.stack.enter_context(Dialogue(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
        self.stack.callback(process.kill)
        return process


class Dialogue(subprocess.Popen):
    def ask(self, line):
        print(line, file=self.stdin, flush=True)
        return self.answer()

    def answer(self):
        watchdog = threading.Timer(2 * LIMIT, self.kill)
        watchdog.start()
        try:
            return self.stdout.readline().strip()
        finally:
            watchdog.cancel()


class FetchHandler(_Handler):
    """Accepts requests without a content length, and closes the connection while the server is down."""

    def answer(self):
        if "content-length" not in self.headers:
            self.headers["content-length"] = "0"
        with suppress(OSError):
            super().answer()

    do_GET = do_PUT = do_POST = do_DELETE = answer
