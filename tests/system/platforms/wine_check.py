"""Uses the Windows programs on the path from Python for Windows. `scripts/cross windows` runs this under Wine."""

import asyncio
import json
import re
import subprocess
import sys
import tempfile
import unittest
import urllib.request
from contextlib import contextmanager
from itertools import dropwhile, islice
from pathlib import Path

import redfence

README = Path(__file__).resolve().parents[3] / "README.md"
LIMIT = 600


def run(*command):
    return subprocess.run(command, stdin=subprocess.DEVNULL, capture_output=True, encoding="utf-8", timeout=LIMIT)


@contextmanager
def running(*command, **options):
    """Ends with a kill, as a crash would."""
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, encoding="utf-8", **options) as process:
        try:
            yield process
        finally:
            process.kill()


class Windows(unittest.TestCase):
    def test_the_demo_loses_no_update(self):
        # Wine 8 can deadlock in NtTerminateProcess while other threads close sockets, so this does not await the exit.
        with running("redfence", "tour", "--ops", "20", stderr=subprocess.PIPE) as demo:
            progress = dropwhile(lambda line: "8 of 8" not in line, demo.stderr)
            self.assertIn("60 of 60", "".join(islice(progress, 2)))

    def test_the_example_of_the_readme_counts_to_300(self):
        readme = README.read_text(encoding="utf-8")
        [example] = re.findall(r"^```python\n(.*?)^```", readme, re.DOTALL | re.MULTILINE)
        done = run(sys.executable, "-c", example)
        self.assertEqual(done.stdout.strip(), "300", done.stderr)

    def test_a_local_server_is_private(self):
        with redfence.local() as rf:
            asyncio.run(rf.asynchronous.memory.write("secret", 7))
            self.assertEqual(redfence.Client(rf.url).memory.get("secret"), 7)
            stranger = redfence.Client("http://" + rf.url.rpartition("@")[2])
            with self.assertRaises(redfence.RedfenceError) as refused:
                stranger.memory.get("secret")
            self.assertEqual(refused.exception.problem["code"], "unauthorized")

    def test_a_killed_server_keeps_its_memory_and_its_tokens(self):
        tokens = []
        with tempfile.TemporaryDirectory() as folder:
            options = ["--listen", "127.0.0.1:0", "--allow-local-users", "--data-dir", folder]
            for count in (1, 2):
                with running("redfence", "serve", *options) as server:
                    with redfence.Client(server.stdout.readline()) as rf, rf.lock("count") as lease:
                        self.assertEqual(rf.memory.update("count", lambda n: (n or 0) + 1, lease=lease), count)
                        tokens.append(lease.token)
        self.assertLess(*tokens)

    def test_mcp_lists_its_tools(self):
        client = {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "test", "version": "1"}}
        with running("redfence", "mcp", "--embedded", "3") as server:

            def send(**message):
                print(json.dumps({"jsonrpc": "2.0", **message}), file=server.stdin, flush=True)

            send(id=1, method="initialize", params=client)
            self.assertIn("serverInfo", server.stdout.readline())
            send(method="notifications/initialized")
            send(id=2, method="tools/list")
            self.assertIn("lock_acquire", server.stdout.readline())

    def test_the_explorer_serves_its_first_page(self):
        with running("explore", "serve", "--port", "0") as explorer:
            url = next(found[0] for line in explorer.stdout if (found := re.search(r"http://[\d.:]+", line)))
            without_proxy = urllib.request.build_opener(urllib.request.ProxyHandler({}))
            with without_proxy.open(url, timeout=LIMIT) as page:
                self.assertIn(b"<html", page.read())

    def test_what_needs_unix_names_wsl(self):
        for arguments in (["run", "job", "--ttl", "5s", "--", "cmd"], ["status", "job", "--shared", "name"]):
            done = run("redfence", *arguments)
            self.assertEqual(done.returncode, 78, done.stderr)
            self.assertIn("WSL", done.stderr)
        with self.assertRaisesRegex(redfence.Unsupported, "WSL"):
            redfence.shared()


if __name__ == "__main__":
    assert sys.platform == "win32", "this checks nothing on another system"
    unittest.main(verbosity=2)
