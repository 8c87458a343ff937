//! The page `/run`: its form shows the whole question, and an answer belongs to its address.

use std::collections::HashMap;

use redfence_model::world::question::{self, Setting};
use redfence_model::world::{Settings, scenario};

use crate::server::Server;

#[test]
fn a_search_reports_its_progress_and_outcome() {
    let server = Server::start();
    assert_eq!(server.progress()["running"], false);
    server.post("/run", "scenario=fact7-classic").assert_contains(303, &[]);
    let end = server.wait_for_the_run();
    assert_eq!(end["ended"], serde_json::Value::Null);
    assert_eq!(end["outcome"]["ok"], true, "{end}");
    assert_eq!(end["states"], end["outcome"]["expected_states"]);
    server.latest_answer().assert_contains(200, &["as expected", "complete"]);
    server.get("/scenarios").assert_contains(200, &["found as expected in this session"]);
}

#[test]
fn a_search_ends_at_its_bounds_or_when_it_is_cancelled_and_is_the_only_one() {
    let server = Server::start();
    server.post("/run", "scenario=j2-two-joiners&states=20000&seconds=60").assert_contains(303, &[]);
    let end = server.wait_for_the_run();
    assert_eq!(end["ended"], "state limit reached");
    server.latest_answer().assert_contains(200, &["not searched exhaustively"]);
    server.post("/run", "scenario=j2-two-joiners").assert_contains(303, &[]);
    server.post("/run", "scenario=fact7-classic").assert_contains(409, &["one search at a time"]);
    server.latest_answer().assert_contains(200, &["Cancel"]);
    server.get("/path/fact7-classic?steps=0").assert_contains(200, &["step 1 of 1"]);
    server.get("/path/fact7-classic?steps=0.").assert_contains(200, &["step 1 of 1"]);
    server.post("/run/cancel", "").assert_contains(303, &[]);
    assert_eq!(server.wait_for_the_run()["ended"], "cancelled");
    assert!(
        !server.get("/scenarios").body.contains("not found as expected"),
        "no verdict contradicts the record"
    );
}

/// The active mutant is a setting of each scenario, so searches with different mutants can run concurrently.
#[test]
fn a_picture_of_a_mutant_does_not_wait_for_a_search_of_the_shipped_protocol() {
    let server = Server::start();
    server.post("/run", "scenario=j2-two-joiners").assert_contains(303, &[]);
    server.get("/trace/f3-no-write-back/token-order/svg").assert_contains(200, &["</svg>"]);
    server.get("/path/f3-no-write-back?steps=0").assert_contains(200, &["step 1 of 1"]);
    assert_eq!(server.progress()["running"], true, "the search goes on");
    server.post("/run/cancel", "").assert_contains(303, &[]);
    assert_eq!(server.wait_for_the_run()["ended"], "cancelled");
}

#[test]
fn a_scenario_can_be_changed_and_what_is_found_can_be_stepped_through() {
    let server = Server::start();
    server
        .post("/run", "scenario=fact7-classic&empty-restart=1&pause=&margin=1&seconds=60")
        .assert_contains(303, &[]);
    let end = server.wait_for_the_run();
    assert_eq!(end["scenario"], "fact7-classic~empty-restart=1", "{end}");
    let found = end["outcome"]["properties"].as_array().expect("a list");
    let exclusion =
        found.iter().find(|property| property["name"] == "mutual-exclusion").expect("mutual-exclusion");
    assert_eq!(
        (&exclusion["found"], &exclusion["steps"]),
        (&serde_json::json!("violated"), &serde_json::json!(11))
    );
    server.latest_answer().assert_contains(
        200,
        &["violated in 11 steps", "/path/fact7-classic~empty-restart=1?steps=", "--fault empty-restart"],
    );
    let trace = server.get_after_search("/trace/fact7-classic~empty-restart=1/mutual-exclusion");
    trace.assert_contains(200, &["step 11 of 11", "WIPE"]);
    server.get("/path/fact7-classic~margin=3").assert_contains(400, &["margin", "at most 2"]);
    server.get("/path/fact7-classic~sunshine=1").assert_contains(400, &["sunshine"]);
    server.get("/path/fact7-classic~pause=many").assert_contains(400, &["not a number"]);
    server.get("/path/fact3-tokens~margin=1").assert_contains(400, &["no clocks"]);
    server.get("/path/nothing~pause=1").assert_contains(404, &["no scenario is named"]);
}

#[test]
fn the_prefilled_form_asks_a_question_and_links_to_its_answer() {
    let server = Server::start();
    let fields = [
        "name=\"nodes\" min=\"1\" max=\"5\" value=\"3\"",
        "<option selected>fenced",
        "<option selected>reads-and-writes",
        "A client pauses",
    ];
    server.get("/run").assert_contains(200, &fields);
    server
        .post("/run", "scenario=custom&nodes=1&clients=2&fence=none&ttl=3&pause=1")
        .assert_contains(303, &[]);
    let name = "custom~nodes=1~fence=none~pause=1";
    assert_eq!(server.wait_for_the_run()["scenario"], name);
    let command = "explore check --nodes 1 --fence none --fault pause";
    let shared = format!("/run?scenario={name}");
    let page = server.latest_answer();
    page.assert_contains(200, &["holds within these bounds", "violated in 17 steps", command, &shared]);
    let link = page.body.split('"').find(|link| link.contains("?steps=")).expect("a link to the steps");
    server.get(link).assert_contains(200, &["AN UPDATE IS LOST", "step 17 of 17"]);
    Server::start().get(&shared).assert_contains(200, &["<option selected>none", "max=\"5\" value=\"1\""]);
    server
        .post("/run", "scenario=custom&nodes=4&clients=3&seconds=77&states=7777")
        .assert_contains(400, &["3/2, 3/3, 4/2", "max=\"5\" value=\"4\"", "value=\"77\"", "value=\"7777\""]);

    server.post("/run", "scenario=custom&nodes=1").assert_contains(303, &[]);
    server.wait_for_the_run();
    server.get(&shared).assert_contains(200, &["violated in 17 steps"]);
}

/// A browser sends every field, also those that equal the scenario's.
#[test]
fn the_form_and_the_command_give_one_answer_for_the_same_visible_settings() {
    let server = Server::start();
    for base in ["custom", "s10-pause-after-check"] {
        for (protocol, fence) in [("fenced", "none"), ("fenced", "reads-and-writes"), ("classic", "none")] {
            let form = format!("scenario={base}&nodes=1&protocol={protocol}&fence={fence}&pause=1");
            server.post("/run", &form).assert_contains(303, &[]);
            let command =
                format!("check {base} --nodes 1 --protocol {protocol} --fence {fence} --fault pause --json");
            let printed = crate::cli::explore(&command.split(' ').collect::<Vec<_>>()).stdout;
            let printed: serde_json::Value = serde_json::from_slice(&printed).expect("JSON");
            let shown = server.wait_for_the_run();
            for field in ["assumptions", "properties", "holds"] {
                assert_eq!(shown["outcome"][field], printed["scenarios"][0][field], "{form}");
            }
            assert_eq!(shown["outcome"]["holds"], fence != "none", "{form}");
        }
    }
}

#[test]
fn an_answer_is_headed_by_its_question_in_words_and_names_its_checker() {
    let server = Server::start();
    server.post("/run", "scenario=custom&pause=1").assert_contains(303, &[]);
    assert_eq!(server.wait_for_the_run()["outcome"]["holds"], true);
    let heading = "<h2>Is the fenced lock safe with 3 nodes, 2 clients and a pause?</h2>";
    server
        .latest_answer()
        .assert_contains(200, &[heading, "Searched by stateright", "counters begin at 0,0,0"]);
}

#[test]
fn a_question_goes_on_with_random_runs_after_its_limit_on_states() {
    let server = Server::start();
    server
        .post("/run", "scenario=custom&nodes=5&clients=3&pause=1&states=2000&seconds=2")
        .assert_contains(303, &[]);
    let end = server.wait_for_the_run();
    assert_eq!(end["outcome"]["holds"], false, "{end}");
    assert_eq!(end["ended"], "state limit reached");
    server.latest_answer().assert_contains(200, &["unknown; no violation in "]);
}

#[test]
fn a_question_that_runs_out_of_time_says_so_and_names_its_proof() {
    let server = Server::start();
    server.post("/run", "scenario=custom&nodes=5&empty-restart=1&seconds=1").assert_contains(303, &[]);
    assert_eq!(server.wait_for_the_run()["ended"], "time limit reached");
    let parts =
        ["verdict unknown", "by the theorem Exclusion", "by the theorems T1 and T2", "model/proof/README.md"];
    server.latest_answer().assert_contains(200, &parts);
}

#[test]
fn the_form_names_its_recorded_scenario_and_the_settings_that_have_no_field() {
    let server = Server::start();
    server.post("/run", "scenario=fact10-no-copy&pause=0&seconds=1").assert_contains(303, &[]);
    let end = server.wait_for_the_run();
    assert!(
        end["outcome"]["assumptions"]["mutant"].as_str().is_some_and(|it| it.starts_with("no-copy")),
        "{end}"
    );
    let page = server.latest_answer();
    let parts =
        ["Is a deliberately wrong variant of the fenced lock safe", "starts from the recorded scenario"];
    page.assert_contains(200, &parts);
    assert_eq!(
        page.body.matches("<dt>mutant</dt><dd>no-copy").count(),
        2,
        "in the answer, and above the form"
    );
    assert!(!page.body.contains("the shipped lock"), "{}", page.body);

    server
        .get("/run?scenario=s3-empty-restart-repaired~ttl=2")
        .assert_contains(200, &["has a restart delay"]);
    server.get("/run?scenario=s3-empty-restart-fenced").assert_contains(200, &["never rejoins"]);
    server.get("/run?scenario=fact7-classic").assert_contains(200, &["The form shows all its settings"]);
}

#[test]
fn scenarios_that_look_alike_on_the_form_have_the_same_steps() {
    let mut seen = HashMap::new();
    let custom = question::find(question::CUSTOM).expect("the default");
    for scenario in [custom].into_iter().chain(scenario::everything()) {
        let fields: Vec<_> = Setting::all().map(|setting| setting.get(&scenario.settings)).collect();
        // These choose how to search, and what to record for a property.
        let steps = Settings {
            prefers_reduced_model: false,
            symmetric: true,
            takeovers: false,
            judges_releases: false,
            // The page says that there is a prefix, and the scenario's description says what it does.
            prefix: &[],
            ..scenario.settings
        };
        let shown = (fields, question::hidden_settings(&scenario.settings));
        let (other, other_steps) = seen.entry(shown).or_insert((scenario.name, steps));
        assert_eq!(*other_steps, steps, "{other} and {}", scenario.name);
    }
}

#[test]
fn the_bare_address_starts_from_the_shipped_lock_and_each_answer_has_its_own() {
    let server = Server::start();
    let asked = server.post("/run", "scenario=fact7-classic&nodes=1&seconds=77");
    assert!(asked.head.contains("location: /run?scenario=fact7-classic~nodes=1\r\n"), "{}", asked.head);
    server.wait_for_the_run();
    let bare = server.get("/run");
    bare.assert_contains(200, &["name=\"scenario\" value=\"custom\"", "<option selected>fenced"]);
    assert!(!bare.body.contains("id=\"progress\"") && !bare.body.contains("value=\"77\""), "{}", bare.body);
}

#[test]
fn a_search_leaves_the_pages_of_other_questions_to_them() {
    let server = Server::start();
    server.post("/run", "scenario=j2-two-joiners").assert_contains(303, &[]);
    let link = "<a href=\"/run?scenario=j2-two-joiners\">Another search";
    let unanswered = server.get("/run?scenario=custom~pause=1");
    assert!(!unanswered.assert_contains(200, &[link]).body.contains("id=\"progress\""));
    let kept = ["Not checked", link, "max=\"5\" value=\"1\""];
    server.post("/run", "scenario=custom&nodes=1").assert_contains(409, &kept);
    server.post("/run", "scenario=j2-two-joiners").assert_contains(303, &[]);

    server.post("/run/cancel", "scenario=custom").assert_contains(303, &[]);
    assert_eq!(server.progress()["ended"], serde_json::Value::Null);
    server.post("/run/cancel", "scenario=j2-two-joiners").assert_contains(303, &[]);
    assert_eq!(server.wait_for_the_run()["ended"], "cancelled");
}

#[test]
fn classic_redlock_brings_its_own_fence_unless_one_was_chosen() {
    let server = Server::start();
    for (shown, fence) in [("custom", "reads-and-writes"), ("custom~fence=writes", "writes")] {
        let form = format!("scenario={shown}&nodes=1&protocol=classic&fence={fence}");
        server.post("/run", &form).assert_contains(303, &[]);
        assert_eq!(server.wait_for_the_run()["scenario"], "custom~nodes=1~protocol=classic");
        server.latest_answer().assert_contains(200, &["<option selected>none"]);
    }
    for (shown, fence) in [("custom", "writes"), ("custom~protocol=classic", "reads-and-writes")] {
        let form = format!("scenario={shown}&protocol=classic&fence={fence}");
        server.post("/run", &form).assert_contains(400, &["issues no tokens"]);
    }
}

#[test]
fn an_empty_limit_is_treated_like_an_empty_setting() {
    let server = Server::start();
    server.post("/run", "scenario=custom&nodes=1&ttl=&states=&seconds=").assert_contains(303, &[]);
    assert_eq!(server.wait_for_the_run()["most_seconds"], question::DEFAULT_TIME.as_secs());
}

#[test]
fn counters_with_spaces_give_a_command_that_works() {
    let server = Server::start();
    server.post("/run", "scenario=custom&counters=1%2C+0%2C+0").assert_contains(303, &[]);
    server.wait_for_the_run();
    let page = server.latest_answer().body;
    let command =
        page.split("<code>explore ").nth(1).and_then(|rest| rest.split('<').next()).expect("a command");
    assert_eq!(command, "check --counters 1,0,0");
    assert!(crate::cli::explore(&command.split(' ').collect::<Vec<_>>()).status.success());
}

#[test]
fn an_answer_explains_its_terms_and_shows_no_depth_beside_a_length() {
    let server = Server::start();
    server.post("/run", "scenario=custom&nodes=1&fence=none&pause=1").assert_contains(303, &[]);
    server.wait_for_the_run();
    let page = server.latest_answer();
    let terms =
        ["<dt>reduced model", "<dt>whole model", "<dt>random runs", "<dt>holds", "about a real system"];
    page.assert_contains(200, &terms).assert_contains(200, &["violated in 17 steps"]);
    assert!(!page.body.contains("data-field=\"depth\""), "{}", page.body);
    server.post("/run", "scenario=j2-two-joiners").assert_contains(303, &[]);
    server.latest_answer().assert_contains(200, &["<dt>states waiting"]);
}
