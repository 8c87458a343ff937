"""Assertions about what a reader sees, which screen.js measures."""

import os
from pathlib import Path

SCRIPT = Path(__file__).with_name("screen.js").read_text()


def wait_for(page, condition):
    """Waits until the page has loaded and a JavaScript expression is true."""
    page.wait_for_function(f"() => document.readyState === 'complete' && Boolean({condition})", polling=50)


def assert_no_problems(page, call):
    assert page.evaluate(f"() => {{ {SCRIPT}; return {call}; }}") == [], page.url


def assert_step_visible(page, step, of=r"\d+"):
    """Waits for the stepper to reach a step. That step must be on the screen, and no later one."""
    wait_for(page, f"/^step {step} of {of}$/.test(document.querySelector('.position')?.innerText)")
    assert_no_problems(page, f"screenProblems({step})")


def screenshot(page, name):
    if folder := os.environ.get("REDFENCE_SCREENSHOTS"):
        for scheme in ("dark", "light"):
            page.emulate_media(color_scheme=scheme)
            page.screenshot(path=Path(folder, f"{name}-{scheme}.png"))
