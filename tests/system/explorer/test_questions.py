"""The form of a question and its answer, with Back and with two tabs."""

import pytest
from harness.browser import new_page
from screen import screenshot, wait_for


@pytest.fixture
def other_tab(browser):
    with new_page(browser) as tab:
        yield tab


def check(page):
    with page.expect_navigation():
        page.click("form.question button")


def wait_for_answer(page):
    wait_for(page, "document.querySelector('#progress[data-running=false]')")


def ask_without_fence(page, origin):
    page.goto(f"{origin}/run")
    page.fill("[name=nodes]", "1")
    page.fill("[name=pause]", "1")
    page.select_option("[name=fence]", "none")
    check(page)
    wait_for_answer(page)


def assert_unfenced_question(page):
    wait_for_answer(page)
    assert page.input_value("[name=fence]") == "none"
    assert page.inner_text("#progress .violated") == "violated in 17 steps"
    assert page.is_hidden("#form-changed")


def start_long_search(page, origin):
    page.goto(f"{origin}/run?scenario=j2-two-joiners")
    check(page)
    wait_for(page, "document.querySelector('#progress[data-running=true]')")


def test_back_shows_an_answer_with_its_own_form(page, origin):
    ask_without_fence(page, origin)
    screenshot(page, "answer")
    page.select_option("[name=fence]", "reads-and-writes")
    check(page)
    wait_for_answer(page)
    assert page.locator("#progress .verdict.holds").count() == 3
    page.go_back()
    assert_unfenced_question(page)


def test_a_page_that_the_browser_has_kept_returns_to_its_own_form(page, origin):
    ask_without_fence(page, origin)
    page.select_option("[name=fence]", "reads-and-writes")
    assert page.is_visible("#form-changed")
    # Playwright turns the back-forward cache off, so this is the event with which that restores a page.
    page.evaluate("dispatchEvent(new PageTransitionEvent('pageshow', { persisted: true }))")
    assert_unfenced_question(page)


def test_a_reload_keeps_the_question_of_its_tab(page, other_tab, origin):
    ask_without_fence(page, origin)
    other_tab.goto(f"{origin}/run?scenario=custom~nodes=1")
    check(other_tab)
    wait_for_answer(other_tab)
    page.reload()
    assert_unfenced_question(page)


def test_a_second_tab_keeps_its_form_during_a_search_and_notices_its_end(page, other_tab, origin):
    page.goto(f"{origin}/run")
    page.fill("[name=nodes]", "1")
    start_long_search(other_tab, origin)
    check(page)
    assert "Ask the model" in page.inner_text("h1")
    assert page.is_visible("#other-search")
    assert page.locator("#progress").count() == 0
    screenshot(page, "other-search")

    other_tab.click("#progress button")
    wait_for(page, "!document.querySelector('#other-search')")
    check(page)
    wait_for_answer(page)
    assert "1 node" in page.inner_text("#progress h2")


def test_an_empty_field_is_not_sent(page, origin):
    for name in ["ttl", "states"]:
        page.goto(f"{origin}/run")
        page.fill(f"[name={name}]", "")
        assert not page.evaluate("document.querySelector('form.question').checkValidity()"), name


def test_the_form_keeps_what_is_typed_during_a_search(page, origin):
    start_long_search(page, origin)
    page.fill("input[name=seconds]", "77")
    page.click("#progress button")
    wait_for(page, "document.querySelector('#progress')?.innerText.includes('ended early: cancelled')")
    assert page.input_value("input[name=seconds]") == "77"
    assert page.is_enabled("form.question button")
