"""The installed Chromium, driven by Playwright."""

from collections.abc import Iterator
from contextlib import contextmanager

from playwright.sync_api import Browser, Page, sync_playwright

from harness.programs import require

FLAGS = [
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-gpu",
    "--disable-quic",
    "--disable-sync",
    "--no-proxy-server",
    # Chromium calls its maker despite the flags above.
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
]

# Only bounds a test that would otherwise hang.
LIMIT_MS = 120_000


@contextmanager
def chromium() -> Iterator[Browser]:
    """Playwright occupies the thread's event loop, so `asyncio.run` fails within the block."""
    program = require("chromium", "chromium-browser", "google-chrome")
    with sync_playwright() as playwright:
        # Scroll bars take space, as on a user's screen.
        yield playwright.chromium.launch(executable_path=program, args=FLAGS, ignore_default_args=["--hide-scrollbars"])


def new_page(browser: Browser, scripts: bool = True) -> Page:
    page = browser.new_page(viewport={"width": 1366, "height": 768}, locale="en-US", java_script_enabled=scripts)
    page.set_default_timeout(LIMIT_MS)
    return page
