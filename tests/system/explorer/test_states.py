"""The browser of the state space, as a new user meets it."""

import re

from screen import screenshot, wait_for


def wait_for_marks(page):
    wait_for(page, "document.querySelector('.reachability') && !document.querySelector('[data-pending]')")


def open_browser(page, origin):
    page.goto(origin)
    page.click("text=Choose the steps yourself")
    wait_for_marks(page)


def follow(page, link):
    with page.expect_navigation():
        link.click()
    wait_for_marks(page)


def circle(page, title):
    return page.locator(".states a").filter(has_text=title).locator("text").text_content()


def test_the_marks_lead_to_a_lost_update_which_fencing_prevents(page, origin):
    open_browser(page, origin)
    screenshot(page, "states-start")
    assert page.inner_text(".frame.at .value") == "Stored value 0"
    distance = int(re.search(r"no-lost-update violated in (\d+) steps", page.inner_text(".reachability"))[1])
    for left in reversed(range(distance)):
        mark = re.compile(f"no-lost-update violated in {left} step" if left else "no-lost-update violated(?! in)")
        if left == distance // 2:
            screenshot(page, "states-middle")
        follow(page, page.locator(".choices li").filter(has_text=mark).first.locator("> a"))
    assert "AN UPDATE IS LOST" in page.inner_text(".at .sentence")
    assert "have lost one of the updates" in page.inner_text("#introduction")

    follow(page, page.locator("text=Take the same steps with fencing"))
    assert "token 1 is stale" in " ".join(page.locator(".frame .sentence").all_text_contents())
    screenshot(page, "states-fenced")
    page.keyboard.press("Home")
    wait_for(page, "document.querySelector('#state h2').innerText.endsWith(' 0')")
    assert "no violation within the bounds" in page.inner_text(".reachability")
    assert page.locator(".panel .violated").count() == 0


def test_one_click_plays_the_shortest_way(page, origin):
    open_browser(page, origin)
    page.click(".reachability a")
    wait_for(page, "document.querySelector('.stepper.playing')")
    page.keyboard.press("End")
    wait_for(page, "document.querySelector('.at .sentence').innerText.includes('AN UPDATE IS LOST')")


def test_a_state_of_the_graph_can_be_clicked(page, origin):
    open_browser(page, origin)
    follow(page, page.locator(".states a").last)
    assert page.inner_text(".position") == "step 2 of 2"


def test_on_a_phone_the_choices_stay_on_the_screen(page, origin):
    page.set_viewport_size({"width": 375, "height": 700})
    open_browser(page, origin)
    for _ in range(3):
        follow(page, page.locator(".choices li > a").first)
        wait_for(page, "document.querySelector('.choices').getBoundingClientRect().top < innerHeight")
        assert page.locator(".frame.at").bounding_box()["y"] >= 0
    screenshot(page, "states-phone")


def test_the_choices_keep_the_keyboard_focus(page, origin):
    open_browser(page, origin)
    page.locator(".choices li > a").first.focus()
    for step in (1, 2):
        with page.expect_navigation():
            page.keyboard.press("Enter")
        wait_for(page, "document.activeElement.matches('.choices li > a')")
        assert page.inner_text(".position") == f"step {step} of {step}"


def test_a_large_scenario_says_that_its_search_was_cut_short(page, origin):
    page.goto(f"{origin}/path/s10-pause-after-check-repaired")
    wait_for_marks(page)
    assert "search cut short" in page.inner_text(".reachability")
    assert re.search("complete search .* no violation of .*no-lost-update", page.inner_text(".reachability"))


def test_a_search_that_was_cut_short_links_to_the_known_violation(page, origin):
    page.goto(f"{origin}/path/s10-pause-after-check")
    wait_for_marks(page)
    assert page.locator(".reachability a[href^='/trace/s10-pause-after-check/no-lost-update']").count() == 1


def test_a_search_that_was_cut_short_still_shows_the_violation_of_its_trace(page, origin):
    page.goto(f"{origin}/trace/s10-pause-after-check/no-lost-update?at=0")
    wait_for_marks(page)
    assert "no-lost-update violated within" in page.inner_text(".reachability")


def test_the_graph_has_the_marks_that_only_the_trace_knows(page, origin):
    page.goto(f"{origin}/trace/s10-pause-after-check/no-lost-update?at=1")
    wait_for_marks(page)
    screenshot(page, "states-bounds")
    steps = int(re.search(r"no-lost-update violated within (\d+)", page.inner_text(".reachability"))[1])
    assert circle(page, "One step back") == f"≤{steps + 1}"
    assert circle(page, "This state") == f"≤{steps}"
    assert {f"≤{steps - 1}", f"≤{steps - 2}"} <= set(page.locator(".states text").all_text_contents())


def test_a_step_that_is_symmetric_to_the_traces_plays_the_same_violation(page, origin):
    page.goto(f"{origin}/trace/s10-pause-after-check/no-lost-update?at=1")
    wait_for_marks(page)
    page.locator(".choices li").filter(has_text="node 2 grants A").locator("a.violated").click()
    wait_for(page, "document.querySelector('.stepper.playing')")
    page.keyboard.press("End")
    wait_for(page, "document.querySelector('.at .sentence').innerText.includes('AN UPDATE IS LOST')")


def test_a_partial_search_says_so_and_marks_the_previous_state(page, origin):
    page.goto(f"{origin}/path/s9-client-clock-back-fenced?steps=0")
    wait_for_marks(page)
    assert circle(page, "This state") == "13"
    assert circle(page, "One step back") == "≤14"
    assert "the search stopped at" in page.inner_text(".reachability")


def test_a_state_that_can_lose_no_update_says_to_go_back(page, origin):
    page.goto(f"{origin}/path/s10-pause-one-node?steps=0.3.3")
    wait_for_marks(page)
    assert "Go back" in page.inner_text("#introduction")
    page.keyboard.press("Home")
    wait_for(page, "document.querySelector('#introduction').innerText.includes('Choose the steps')")


def test_the_assumptions_include_the_bounds(page, origin):
    open_browser(page, origin)
    page.get_by_text("What is assumed", exact=True).click()
    assert "nodes: 1, clients: 2, attempts per client: 1" in page.inner_text("details[open]")
    assert "it stops at 9" in page.inner_text("details[open]")
