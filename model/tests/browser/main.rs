//! Tests the explorer in a real browser, with mouse and keyboard input.
//!
//! Without Chromium the tests are ignored, or fail if `REDFENCE_REQUIRE_LIVE=1`.
//! `REDFENCE_SCREENSHOTS=FOLDER` saves screenshots in both colour schemes.

#[path = "../support/server.rs"]
mod server;

mod chromium;
mod lessons;

use chromium::Browser;
use libtest_mimic::{Arguments, Trial};
use server::Server;

fn main() {
    let required = std::env::var_os("REDFENCE_REQUIRE_LIVE").is_some_and(|value| value == "1");
    let program = chromium::installed();
    let trial = |name: &str, test: fn(&mut Browser)| {
        let (program, is_ignored) = (program.clone(), program.is_none() && !required);
        let run = move || {
            test(&mut Browser::start(&program.ok_or("no Chromium is installed")?));
            Ok(())
        };
        Trial::test(name, run).with_ignored_flag(is_ignored)
    };
    let trials = vec![
        trial(
            "a_counterexample_can_be_stepped_through_forked_and_compared",
            a_counterexample_can_be_stepped_through_forked_and_compared,
        ),
        trial(
            "served_lessons_keep_the_step_on_the_screen",
            lessons::served_lessons_keep_the_step_on_the_screen,
        ),
        // Left to `scripts/test long lessons`.
        trial("lesson_files_keep_the_step_on_the_screen", lessons::lesson_files_keep_the_step_on_the_screen)
            .with_ignored_flag(true),
    ];
    libtest_mimic::run(&Arguments::from_args(), trials).exit();
}

fn a_counterexample_can_be_stepped_through_forked_and_compared(browser: &mut Browser) {
    let server = Server::with(&[]);
    let page = |path: &str| format!("http://{}{path}", server.address);
    let assert_position = |browser: &mut Browser, words: &str| {
        browser.wait_for(&format!("document.querySelector('.position')?.innerText === '{words}'"));
        browser.assert_no_problems(&format!("screenProblems({})", words.split(' ').nth(1).expect("a step")));
    };
    let has_state = |browser: &mut Browser, step: usize| {
        browser.wait_for(&format!("document.querySelector('#state h2').innerText.endsWith('step {step}')"));
    };

    // Open a counterexample from the table of scenarios.
    browser.open(&page("/scenarios"));
    browser.screenshot("matrix");
    browser.click("#s3-empty-restart a.verdict.violated");
    assert_position(browser, "step 11 of 11");
    assert!(browser.text(".at .sentence").contains("B has the lock"));
    assert_eq!(browser.value("document.querySelectorAll('svg.rf .harm-line').length"), 1);
    browser.screenshot("violation");

    // Step with the keys, the buttons and the slider. The URL follows the current step.
    browser.press("ArrowLeft");
    assert_position(browser, "step 10 of 11");
    browser.press("Home");
    assert_position(browser, "step 0 of 11");
    browser.press("n");
    assert_position(browser, "step 1 of 11");
    browser.press("n");
    browser.wait_for("document.querySelector('.at .sentence').innerText.includes('granted')");
    let at = browser.text(".position");
    browser.click("button[name=next]");
    browser.wait_for(&format!("document.querySelector('.position').innerText !== '{at}'"));
    browser.press("End");
    assert_position(browser, "step 11 of 11");

    // The first answer arrives last, and must not replace the state of a later step.
    has_state(browser, 11);
    browser.value(
        "{ const real = fetch; window.fetch = async (address) => { window.fetch = real; \
         const text = await (await real(address)).text(); \
         await new Promise(open => { window.arrive = open; }); return { text: () => text }; }; }",
    );
    browser.press("Home");
    browser.value("window.first = refreshed; true");
    for key in ["ArrowRight", "ArrowRight", "End", "ArrowLeft", "ArrowLeft"] {
        browser.press(key);
    }
    assert_position(browser, "step 9 of 11");
    has_state(browser, 9);
    browser.wait_for("window.arrive");
    browser.value("arrive(); first");
    assert_eq!(browser.text("#state h2"), "Everything after step 9");
    assert!(browser.text(".at .sentence").contains("WIPE 0"));
    assert_eq!(browser.value("location.search"), "?at=9");

    browser.click(".step[data-step='3'] a");
    assert_position(browser, "step 3 of 11");
    browser.value("{ const s = document.querySelector('.slider'); s.value = 9; for (const e of ['input', 'change']) s.dispatchEvent(new Event(e)); }");
    assert_position(browser, "step 9 of 11");
    browser.wait_for("location.search === '?at=9'");

    // Fork with another action. The original trace stays visible.
    browser.click("button[name=previous]");
    assert_position(browser, "step 8 of 11");
    has_state(browser, 8);
    let taken = "[...document.querySelectorAll('.choices a')].findIndex(a => a.innerText.includes('one tick passes'))";
    let index = browser.value(taken).as_i64().expect("time can pass");
    browser.press(&(index + 1).to_string());
    assert_position(browser, "step 9 of 9");
    assert!(browser.text("h1").contains("what if?"));
    assert!(browser.text(".origin").contains("WIPE 0"), "the original trace is still in view");
    browser.screenshot("fork");

    // The URL alone restores the fork, also after navigating back.
    let address = browser.value("location.href").as_str().expect("an address").to_owned();
    browser.value("history.back()");
    assert_position(browser, "step 8 of 11");
    browser.open(&address);
    assert_position(browser, "step 9 of 9");

    // Side by side with the repair.
    browser.open(&page("/compare?a=s3-empty-restart/mutual-exclusion&b=s3-empty-restart-repaired"));
    assert!(browser.text(".lead").contains("cannot happen there"));
    assert_eq!(browser.value("document.querySelectorAll('.pair svg.rf').length"), 2);
    browser.screenshot("compare");

    // Start a search, and cancel it.
    browser.open(&page("/run?scenario=v2-five-nodes"));
    browser.click("form.run button");
    browser.wait_for("document.querySelector('#progress[data-running=true]')");
    browser.wait_for("Number(document.querySelector('[data-field=states]').innerText) > 1000");
    browser.screenshot("search");
    browser.click("#progress button");
    browser.wait_for("document.querySelector('#progress').innerText.includes('ended early: cancelled')");

    browser.open(&page("/tour"));
    browser.click(".lesson li a");
    assert_position(browser, "step 0 of 23");
    assert!(browser.text(".sides .violated").contains("B's is lost"));
    browser.screenshot("tour");
}
