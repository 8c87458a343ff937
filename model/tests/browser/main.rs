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
        trial("a_lock_breaks_before_your_eyes", a_lock_breaks_before_your_eyes),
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

fn a_lock_breaks_before_your_eyes(browser: &mut Browser) {
    let server = Server::with(&[]);
    let page = |path: &str| format!("http://{}{path}", server.address);
    let stands = |browser: &mut Browser, words: &str| {
        browser.until(&format!("document.querySelector('.position')?.innerText === '{words}'"));
        browser.sees(&format!("screenProblems({})", words.split(' ').nth(1).expect("a step")));
    };
    let has_state = |browser: &mut Browser, step: usize| {
        browser.until(&format!("document.querySelector('#state h2').innerText.endsWith('step {step}')"));
    };

    // Open a counterexample from the table of scenarios.
    browser.open(&page("/scenarios"));
    browser.picture("matrix");
    browser.click("#s3-empty-restart a.verdict.violated");
    stands(browser, "step 11 of 11");
    assert!(browser.text(".at .sentence").contains("B has the lock"));
    assert_eq!(browser.value("document.querySelectorAll('svg.rf .harm-line').length"), 1);
    browser.picture("violation");

    // Step with the keys, the buttons and the slider. The URL follows the current step.
    browser.press("ArrowLeft");
    stands(browser, "step 10 of 11");
    browser.press("Home");
    stands(browser, "step 0 of 11");
    browser.press("n");
    stands(browser, "step 1 of 11");
    browser.press("n");
    browser.until("document.querySelector('.at .sentence').innerText.includes('granted')");
    let at = browser.text(".position");
    browser.click("button[name=next]");
    browser.until(&format!("document.querySelector('.position').innerText !== '{at}'"));
    browser.press("End");
    stands(browser, "step 11 of 11");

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
    stands(browser, "step 9 of 11");
    has_state(browser, 9);
    browser.until("window.arrive");
    browser.value("arrive(); first");
    assert_eq!(browser.text("#state h2"), "Everything after step 9");
    assert!(browser.text(".at .sentence").contains("WIPE 0"));
    assert_eq!(browser.value("location.search"), "?at=9");

    browser.click(".step[data-step='3'] a");
    stands(browser, "step 3 of 11");
    browser.value("{ const s = document.querySelector('.slider'); s.value = 9; for (const e of ['input', 'change']) s.dispatchEvent(new Event(e)); }");
    stands(browser, "step 9 of 11");
    browser.until("location.search === '?at=9'");

    // Fork with another action. The original trace stays visible.
    browser.click("button[name=previous]");
    stands(browser, "step 8 of 11");
    has_state(browser, 8);
    let taken = "[...document.querySelectorAll('.choices a')].findIndex(a => a.innerText.includes('one tick passes'))";
    let index = browser.value(taken).as_i64().expect("time can pass");
    browser.press(&(index + 1).to_string());
    stands(browser, "step 9 of 9");
    assert!(browser.text("h1").contains("what if?"));
    assert!(browser.text(".origin").contains("WIPE 0"), "the original trace is still in view");
    browser.picture("fork");

    // The URL alone restores the fork, also after navigating back.
    let address = browser.value("location.href").as_str().expect("an address").to_owned();
    browser.value("history.back()");
    stands(browser, "step 8 of 11");
    browser.open(&address);
    stands(browser, "step 9 of 9");

    // Side by side with the repair.
    browser.open(&page("/compare?a=s3-empty-restart/mutual-exclusion&b=s3-empty-restart-repaired"));
    assert!(browser.text(".lead").contains("cannot happen there"));
    assert_eq!(browser.value("document.querySelectorAll('.pair svg.rf').length"), 2);
    browser.picture("compare");

    // Start a search, and cancel it.
    browser.open(&page("/run?scenario=v2-five-nodes"));
    browser.click("form.run button");
    browser.until("document.querySelector('#progress[data-running=true]')");
    browser.until("Number(document.querySelector('[data-field=states]').innerText) > 1000");
    browser.picture("search");
    browser.click("#progress button");
    browser.until("document.querySelector('#progress').innerText.includes('ended early: cancelled')");

    browser.open(&page("/tour"));
    browser.click(".lesson li a");
    stands(browser, "step 0 of 23");
    assert!(browser.text(".sides .violated").contains("B's is lost"));
    browser.picture("tour");
}
