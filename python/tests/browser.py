"""A headless Chromium, driven over a pipe in the DevTools protocol: JSON objects that each end with a zero byte."""

import base64
import json
import os
import select
import shutil
import signal
import subprocess
import tempfile
from contextlib import contextmanager

from support import LIMIT, eventually

FLAGS = [
    *"--headless=new --no-sandbox --disable-gpu --disable-dev-shm-usage --remote-debugging-pipe --no-first-run".split(),
    *"--disable-background-networking --disable-component-update --disable-extensions --disable-sync".split(),
    *"--disable-quic --no-proxy-server --no-startup-window --window-size=1366,768".split(),
    # Chromium calls its maker despite the flags above.
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]


def installed():
    names = ["chromium", "chromium-browser", "google-chrome"]
    return os.environ.get("REDFENCE_CHROMIUM") or next(filter(shutil.which, names), None)


class Page:
    def __init__(self, process):
        self._process, self._unread, self._calls, self._session = process, b"", 0, {}
        target = self.call("Target.createTarget", url="about:blank")
        self._session = self.call("Target.attachToTarget", **target, flatten=True)
        self.call("Emulation.setLocaleOverride", locale="en-US")

    def call(self, method, **params):
        self._calls += 1
        request = {"id": self._calls, "method": method, "params": params, **self._session}
        self._process.stdin.write(json.dumps(request).encode() + b"\0")
        while (answer := self._receive()).get("id") != self._calls:
            pass
        assert "error" not in answer, answer
        return answer["result"]

    def _receive(self):
        while b"\0" not in self._unread:
            assert select.select([self._process.stdout], [], [], LIMIT)[0], "the browser does not answer"
            chunk = self._process.stdout.read(65536)
            assert chunk, "the browser has ended"
            self._unread += chunk
        message, self._unread = self._unread.split(b"\0", 1)
        return json.loads(message)

    def open(self, url):
        self.value("window.isLeft = true")
        navigation = self.call("Page.navigate", url=url)
        assert "errorText" not in navigation, navigation
        # A navigation to a fragment of the present page loads nothing.
        if "loaderId" in navigation:
            eventually(lambda: self.value("!window.isLeft && document.readyState === 'complete'"))

    def value(self, expression):
        answer = self.call("Runtime.evaluate", expression=expression, returnByValue=True, awaitPromise=True)
        assert "exceptionDetails" not in answer, answer
        return answer["result"].get("value")

    def texts(self, selector):
        """The text of each visible element that matches."""
        matches = f"[...document.querySelectorAll({json.dumps(selector)})]"
        return self.value(f"{matches}.filter(it => it.checkVisibility()).map(it => it.innerText)")

    def enter(self, selector, text):
        """Replaces the text of a field, and presses Enter."""
        self.value(f"{{ const field = document.querySelector({json.dumps(selector)}); field.focus(); field.select() }}")
        self.call("Input.insertText", text=text)
        self.call("Input.dispatchKeyEvent", type="keyDown", key="Enter", text="\r")

    @contextmanager
    def minimized(self):
        window = self.call("Browser.getWindowForTarget")["windowId"]
        self.call("Browser.setWindowBounds", windowId=window, bounds={"windowState": "minimized"})
        try:
            eventually(lambda: self.value("document.hidden"))
            yield
        finally:
            self.call("Browser.setWindowBounds", windowId=window, bounds={"windowState": "normal"})

    def picture(self, width):
        """The whole page as a PNG."""
        screen = {"width": width, "deviceScaleFactor": 1, "mobile": False}
        self.call("Emulation.setDeviceMetricsOverride", **screen, height=4000)
        self.call("Emulation.setDeviceMetricsOverride", **screen, height=self.value("document.body.offsetHeight + 1"))
        return base64.b64decode(self.call("Page.captureScreenshot")["data"])


@contextmanager
def chromium():
    # The browser reads commands from descriptor 3 and writes answers to 4.
    script, pipe = 'exec "$0" "$@" 3<&0 4>&1 </dev/null >/dev/null 2>&1', subprocess.PIPE
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as profile:
        command = ["sh", "-c", script, installed() or "chromium", *FLAGS, f"--user-data-dir={profile}"]
        env = {**os.environ, "TMPDIR": profile}
        with subprocess.Popen(command, bufsize=0, stdin=pipe, stdout=pipe, env=env, start_new_session=True) as process:
            try:
                yield Page(process)
            finally:
                os.killpg(process.pid, signal.SIGKILL)
