"""The pages of a trace and of a search, with mouse and keyboard input."""

from screen import assert_step_visible, screenshot, wait_for

DELAY_NEXT_ANSWER = """() => {
    const real = fetch;
    window.fetch = async (address) => {
        window.fetch = real;
        const text = await (await real(address)).text();
        await new Promise((open) => { window.arrive = open; });
        return { text: () => text };
    };
}"""


def test_a_counterexample_can_be_stepped_through_and_forked(page, origin):
    page.goto(f"{origin}/scenarios")
    screenshot(page, "matrix")
    page.click("#s3-empty-restart a.verdict.violated")
    assert_step_visible(page, 11, of=11)
    assert "B has the lock" in page.inner_text(".at .sentence")
    assert page.locator("svg.rf .harm-line").count() == 1
    screenshot(page, "violation")

    # Step with the keys, the buttons and the slider. The URL follows the current step.
    for key, step in [("ArrowLeft", 10), ("Home", 0), ("n", 1)]:
        page.keyboard.press(key)
        assert_step_visible(page, step, of=11)
    page.keyboard.press("n")
    wait_for(page, "document.querySelector('.at .sentence').innerText.includes('granted')")
    position = page.inner_text(".position")
    page.click("button[name=next]")
    wait_for(page, f"document.querySelector('.position').innerText !== '{position}'")
    page.keyboard.press("End")
    assert_step_visible(page, 11, of=11)

    # The first answer arrives last, and must not replace the state of a later step.
    wait_for_state(page, 11)
    page.evaluate(DELAY_NEXT_ANSWER)
    page.keyboard.press("Home")
    page.evaluate("() => { window.first = refreshed; }")
    for key in ["ArrowRight", "ArrowRight", "End", "ArrowLeft", "ArrowLeft"]:
        page.keyboard.press(key)
    assert_step_visible(page, 9, of=11)
    wait_for_state(page, 9)
    wait_for(page, "window.arrive")
    page.evaluate("arrive(); first")
    assert page.inner_text("#state h2") == "Everything after step 9"
    assert "WIPE 0" in page.inner_text(".at .sentence")
    assert page.evaluate("location.search") == "?at=9"

    page.click(".step[data-step='3'] a")
    assert_step_visible(page, 3, of=11)
    page.fill(".slider", "9")
    assert_step_visible(page, 9, of=11)
    wait_for(page, "location.search === '?at=9'")

    # Fork with another action. The original trace stays visible.
    page.click("button[name=previous]")
    assert_step_visible(page, 8, of=11)
    wait_for_state(page, 8)
    choices = enumerate(page.locator(".choices li > a").all_inner_texts(), 1)
    page.keyboard.press(next(str(number) for number, text in choices if "one tick passes" in text))
    assert_step_visible(page, 9, of=9)
    assert "what if?" in page.inner_text("h1")
    assert "WIPE 0" in page.inner_text(".origin")
    screenshot(page, "fork")

    # The URL alone restores the fork, also after navigating back.
    address = page.evaluate("location.href")
    page.go_back()
    assert_step_visible(page, 8, of=11)
    page.goto(address)
    assert_step_visible(page, 9, of=9)


def test_a_counterexample_is_shown_beside_its_repair(page, origin):
    page.goto(f"{origin}/compare?a=s3-empty-restart/mutual-exclusion&b=s3-empty-restart-repaired")
    assert "cannot happen there" in page.inner_text(".lead")
    assert page.locator(".pair svg.rf").count() == 2
    screenshot(page, "compare")


def test_a_search_can_be_cancelled_and_the_tour_opened(page, origin):
    page.goto(f"{origin}/run?scenario=j2-two-joiners")
    page.click("form.question button")
    wait_for(page, "document.querySelector('#progress[data-running=true]')")
    wait_for(page, "Number(document.querySelector('[data-field=states]')?.innerText) > 1000")
    screenshot(page, "search")
    page.click("#progress button")
    wait_for(page, "document.querySelector('#progress')?.innerText.includes('ended early: cancelled')")

    page.goto(f"{origin}/tour")
    page.click(".lesson li a")
    assert_step_visible(page, 0, of=36)
    assert "B's is lost" in page.inner_text(".sides .violated")
    screenshot(page, "tour")


def wait_for_state(page, step):
    wait_for(page, f"document.querySelector('#state h2')?.innerText.endsWith('step {step}')")


def test_the_controls_stay_under_the_finger_on_a_phone(page, origin):
    page.set_viewport_size({"width": 390, "height": 844})
    page.goto(f"{origin}/tour/pause")
    box = page.locator("button[name=next]").bounding_box()
    for step in (1, 2, 3):
        page.mouse.click(box["x"] + box["width"] / 2, box["y"] + box["height"] / 2)
        assert_step_visible(page, step)
    screenshot(page, "phone")

    page.goto(f"{origin}/tour/late-deletion")
    slider = page.locator(".slider").bounding_box()
    point = [slider["x"] + slider["width"] / 2, slider["y"] + slider["height"] / 2]
    assert page.evaluate("([x, y]) => document.elementFromPoint(x, y).matches('.slider')", point)


def test_the_arrow_keys_step_after_a_click_in_a_wide_diagram(page, origin):
    page.set_viewport_size({"width": 1280, "height": 800})
    page.goto(f"{origin}/tour/late-deletion")
    page.locator(".scroller").first.click(position={"x": 5, "y": 5})
    before = int(page.input_value(".slider"))
    page.keyboard.press("ArrowRight")
    assert_step_visible(page, before + 1)


def test_on_a_phone_the_scenarios_show_their_verdicts_without_scrolling_sideways(page, origin):
    page.set_viewport_size({"width": 390, "height": 844})
    for path in ["scenarios", "models"]:
        page.goto(f"{origin}/{path}")
        edges = page.eval_on_selector_all("td .verdict", "all => all.map((it) => it.getBoundingClientRect().right)")
        assert 0 < min(edges) <= max(edges) <= 390, path
