"""What is on the screen in the lessons, served and from files."""

import re
import subprocess
from dataclasses import dataclass

import pytest
from harness.browser import new_page
from harness.programs import CHECKOUT, built
from screen import assert_no_problems, assert_step_visible, screenshot, wait_for

TOUR = CHECKOUT / "docs/tour"


def test_served_lessons_keep_the_step_on_the_screen(page, origin):
    page.goto(f"{origin}/")
    # Served pages and files share their markup, so one visit of each step is enough.
    check_every_lesson(page, every_step=False)

    # The longest run on its trace page, which opens at the lesson's step.
    page.goto(f"{origin}/tour/late-deletion#step-17")
    assert_step_visible(page, 17)
    page.click(".pane header a")
    wait_for(page, "location.pathname.startsWith('/path/')")
    assert_step_visible(page, 17)
    page.keyboard.press("End")
    assert_step_visible(page, 57)
    screenshot(page, "trace")
    page.goto(f"{origin}/trace/s3-empty-restart/mutual-exclusion/html")
    assert_step_visible(page, 0)
    page.keyboard.press("End")
    assert_step_visible(page, 11)

    page.goto(f"{origin}/#step-9")
    assert_step_visible(page, 9)


@pytest.mark.parametrize("size", [(1280, 720), (390, 844), (375, 667)], ids=str)
def test_the_sides_of_the_first_lesson_visibly_end_differently(page, origin, size):
    page.set_viewport_size({"width": size[0], "height": size[1]})
    page.goto(origin)
    page.click("button[name=last]")
    assert page.locator(".frame.at .value").all_inner_texts() == ["Stored value 1", "Stored value 2"]
    assert_no_problems(page, "endingProblems()")
    failure, repair = page.locator(".frame.at .outcome").all_inner_texts()
    assert "is lost" in failure
    assert "rejected" in repair


def test_a_repair_does_not_end_in_red_for_a_property_that_it_does_not_claim(page, origin):
    page.goto(f"{origin}/tour/clock-jump")
    page.click("button[name=last]")
    assert page.locator(".pane + .pane .frame.at .violated").count() == 0
    assert "mutual-exclusion is not repaired" in page.inner_text(".pane + .pane .frame.at")


def test_every_lesson_fits_a_width_of_1280_pixels(page, origin):
    page.set_viewport_size({"width": 1280, "height": 720})
    page.goto(f"{origin}/tour")
    for address in page.eval_on_selector_all(".lesson li a", "all => all.map((it) => it.href)"):
        page.goto(address)
        assert_step_visible(page, 0)
        assert_no_problems(page, "widthProblems()")


@pytest.mark.long
def test_lesson_files_keep_the_step_on_the_screen(browser, page, tmp_path):
    subprocess.run([built("explore"), "lessons", tmp_path], check=True)
    folder = tmp_path.as_uri()
    page.goto(f"{folder}/index.html")
    check_every_lesson(page, every_step=True)

    # Play ends at the last step, and then starts over.
    page.emulate_media(reduced_motion="reduce")
    page.goto(f"{folder}/pause.html#step-33")
    assert_step_visible(page, 33)
    page.click("button[name=play]")
    assert page.evaluate("getComputedStyle(document.querySelector('.scroller')).scrollBehavior") == "auto"
    assert_step_visible(page, 36)
    assert page.inner_text("button[name=play]") == "Play"
    assert page.inner_text(".frame.at .value") == "Stored value 1"
    page.keyboard.press("p")
    wait_for(page, "document.querySelector('.slider').value < 36")
    assert page.inner_text("button[name=play]") == "Pause"
    page.keyboard.press("Home")
    assert_step_visible(page, 0)
    assert page.inner_text("button[name=play]") == "Play"
    assert page.inner_text(".frame.at .value") == "Stored value 0"

    phone = {"width": 390, "height": 844}
    page.set_viewport_size(phone)
    for name, last in [("late-deletion", 57), ("clock-jump", 19), ("pause", 36)]:
        page.goto(f"{folder}/{name}.html")
        assert_no_problems(page, "orderProblems(true)")
        assert_no_problems(page, f"walkProblems({last})")
        screenshot(page, f"{name}-narrow")

    with new_page(browser, scripts=False) as plain:
        plain.set_viewport_size(phone)
        plain.goto(f"{folder}/late-deletion.html")
        assert_no_problems(plain, "wholeProblems()")


@dataclass
class Lesson:
    name: str
    property: str
    failure_steps: int
    repair_steps: int


def read_lesson(page, name):
    """The facts in the conclusion and the tables of the open lesson, which the stepper must agree with."""
    conclusion = page.locator("p", has_text="finds no schedule within its bounds")
    tables = page.locator(".sides table").all()
    failure, repair = (int(table.locator("a").last.get_attribute("data-go")) for table in tables)
    return Lesson(name, conclusion.locator("code").last.text_content(), failure, repair)


def check_every_lesson(page, every_step):
    """Follows "Next" from the first lesson to the last."""
    # The manual's index links to the page of a lesson, or else to its address in the explorer.
    names = re.findall(r"(?:\]\(|:3000/tour/)([a-z-]+)(?:\.md)?\)", (TOUR / "README.md").read_text())
    for number, name in enumerate(names, 1):
        if number > 1:
            page.click("a[rel=next]")
        wait_for(page, f"document.querySelector('h1')?.innerText.startsWith('{number}. ')")
        check_lesson(page, read_lesson(page, name), every_step)
    assert page.locator("a[rel=next]").count() == 0


def check_lesson(page, lesson, every_step):
    last = max(lesson.failure_steps, lesson.repair_steps)
    assert_step_visible(page, 0)
    assert_no_problems(page, "orderProblems(false)")
    if every_step:
        assert_no_problems(page, f"walkProblems({last})")
    else:
        page.keyboard.press("ArrowRight")
    assert_step_visible(page, last if every_step else 1)
    page.keyboard.press("Home")
    assert_step_visible(page, 0)
    page.keyboard.press("End")
    assert_step_visible(page, last)
    assert page.inner_text(".pane + .pane .frame.at .holds") == f"✓ {lesson.property} holds"
    screenshot(page, lesson.name)

    page.click(".slider")
    middle = int(page.input_value(".slider"))
    assert abs(middle - last // 2) <= 1, lesson
    assert_step_visible(page, middle)

    # The link is in a table below the diagrams, so the page has to scroll back.
    page.click(f".sides a[href='#step-{lesson.failure_steps}']")
    assert_step_visible(page, lesson.failure_steps)
    assert f"{lesson.property} violated" in page.inner_text(".pane .frame.at")
