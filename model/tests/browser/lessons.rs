//! What is on the screen in the lessons, served and from files.

use std::path::Path;
use std::process::Command;

use redfence_model::tour::{Lesson, lessons};

use crate::chromium::Browser;
use crate::server::Server;

/// Which steps of a lesson are visited. Served pages and files share their markup, so one visit of each step
/// is enough.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Steps {
    All,
    /// Those to which a key, the slider and a link lead.
    Sample,
}

pub(crate) fn served_lessons_keep_the_step_on_the_screen(browser: &mut Browser) {
    let server = Server::with(&[]);
    let page = |path: &str| format!("http://{}{path}", server.address);
    browser.open(&page("/"));
    check_every_lesson(browser, Steps::Sample);

    // The longest run on its trace page, which opens at the lesson's step.
    browser.open(&page("/tour/late-deletion#step-17"));
    browser.assert_step_visible(17);
    browser.click(".pane header a");
    browser.wait_for("location.pathname.startsWith('/path/')");
    browser.assert_step_visible(17);
    browser.press("End");
    browser.assert_step_visible(57);
    browser.screenshot("trace");
    browser.open(&page("/trace/s3-empty-restart/mutual-exclusion/html"));
    browser.assert_step_visible(0);
    browser.press("End");
    browser.assert_step_visible(11);

    // Addresses of the table of scenarios in earlier releases.
    for old in ["/#s3-empty-restart", "/?from=manual#s3-empty-restart"] {
        browser.open(&page(old));
        browser.wait_for("location.pathname === '/scenarios' && document.querySelector('tr:target')");
    }
    browser.open(&page("/#step-9"));
    browser.assert_step_visible(9);
}

pub(crate) fn lesson_files_keep_the_step_on_the_screen(browser: &mut Browser) {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("browser-{}", std::process::id()));
    let written = Command::new(env!("CARGO_BIN_EXE_explore")).arg("lessons").arg(&folder).output();
    assert!(written.expect("explore runs").status.success());
    let page = |name: &str| format!("file://{}/{name}", folder.display());
    browser.open(&page("index.html"));
    check_every_lesson(browser, Steps::All);

    // Play ends at the last step, and then starts over.
    browser.prefer("reduced-motion", "reduce");
    browser.open(&page("pause.html#step-20"));
    browser.assert_step_visible(20);
    browser.click("button[name=play]");
    assert_eq!(browser.value("getComputedStyle(document.querySelector('.scroller')).scrollBehavior"), "auto");
    browser.assert_step_visible(23);
    assert_eq!(browser.text("button[name=play]"), "Play");
    assert_eq!(browser.text(".frame.at .value"), "Stored value 1");
    browser.press("p");
    browser.wait_for("document.querySelector('.slider').value < 23");
    assert_eq!(browser.text("button[name=play]"), "Pause");
    browser.press("Home");
    browser.assert_step_visible(0);
    assert_eq!(browser.text("button[name=play]"), "Play");
    assert_eq!(browser.text(".frame.at .value"), "Stored value 0");

    browser.resize(390, 844);
    for (name, last) in [("late-deletion", 57), ("clock-jump", 19), ("pause", 23)] {
        browser.open(&page(&format!("{name}.html")));
        browser.assert_no_problems("orderProblems(true)");
        browser.assert_no_problems(&format!("walkProblems({last})"));
        browser.screenshot(&format!("{name}-narrow"));
    }

    browser.disable_scripts();
    browser.open(&page("late-deletion.html"));
    browser.assert_no_problems("wholeProblems()");
    std::fs::remove_dir_all(folder).expect("the files can be removed");
}

/// Follows "Next" from the first lesson to the last.
fn check_every_lesson(browser: &mut Browser, steps: Steps) {
    for (index, lesson) in lessons().enumerate() {
        if index > 0 {
            browser.click("a[rel=next]");
        }
        browser.wait_for(&format!("document.querySelector('h1')?.innerText.startsWith('{}. ')", index + 1));
        check_lesson(browser, lesson, steps);
    }
}

fn check_lesson(browser: &mut Browser, lesson: &Lesson, steps: Steps) {
    let [failure, repair] = lesson.runs().expect("the schedules are possible");
    let last = failure.trace.steps.len().max(repair.trace.steps.len());
    browser.assert_step_visible(0);
    browser.assert_no_problems("orderProblems(false)");
    match steps {
        Steps::All => browser.assert_no_problems(&format!("walkProblems({last})")),
        Steps::Sample => browser.press("ArrowRight"),
    }
    browser.assert_step_visible(if steps == Steps::All { last } else { 1 });
    browser.press("Home");
    browser.assert_step_visible(0);
    browser.press("End");
    browser.assert_step_visible(last);
    let verdict = browser.text(".pane + .pane .frame.at .holds");
    assert_eq!(verdict, format!("\u{2713} {} holds", lesson.property.name()));
    browser.screenshot(lesson.name);

    browser.click(".slider");
    let middle = browser.value("Number(document.querySelector('.slider').value)").as_u64().expect("a step");
    let middle = usize::try_from(middle).expect("a step");
    assert!(middle.abs_diff(last / 2) <= 1, "{}: {middle}", lesson.name);
    browser.assert_step_visible(middle);

    // The link is in a table below the diagrams, so the page has to scroll back.
    let (_, ending) = failure.scenes.last().expect("a scene");
    browser.click(&format!(".sides a[href='#step-{}']", ending.end()));
    browser.assert_step_visible(*ending.end());
    assert!(browser.text(".pane .frame.at").contains(&format!("{} violated", lesson.property.name())));
}
