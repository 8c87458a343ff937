//! `explore` as a user and a script see it.

use std::process::{Command, Output};

pub(crate) fn explore(args: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_explore")).args(args).output().expect("explore runs")
}

pub(crate) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

#[test]
fn a_mistyped_name_gets_suggestions_and_exit_2() {
    let scenario = explore(&["trace", "s1-clok-jump", "mutual-exclusion"]);
    assert_eq!(scenario.status.code(), Some(2));
    assert!(text(&scenario.stderr).contains("did you mean s1-clock-jump"), "{}", text(&scenario.stderr));
    let property = explore(&["trace", "s1-clock-jump", "mutual-exlusion"]);
    assert_eq!(property.status.code(), Some(2));
    assert!(text(&property.stderr).contains("did you mean mutual-exclusion"), "{}", text(&property.stderr));
    assert_eq!(explore(&["check", "nothing-like-it"]).status.code(), Some(2));
    assert_eq!(explore(&["nonsense"]).status.code(), Some(2));
}

#[test]
fn a_check_prints_one_json_document_with_the_fixed_names() {
    let output = explore(&["check", "s1-clock-jump", "--json"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    assert_eq!(text(&output.stderr), "", "silent when piped");
    let document: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one JSON document");
    assert_eq!(document["ok"], true);
    assert!(document["schema"].is_string());
    let scenario = &document["scenarios"][0];
    assert_eq!(scenario["name"], "s1-clock-jump");
    for field in ["assumptions", "bounds", "states", "depth", "seconds", "properties", "ok"] {
        assert!(!scenario[field].is_null(), "{field}");
    }
    let exclusion = &scenario["properties"][0];
    let expected = serde_json::json!({
        "name": "mutual-exclusion", "kind": "always", "expected": "violated", "found": "violated", "steps": exclusion["steps"]
    });
    assert_eq!(*exclusion, expected);
    assert!(exclusion["steps"].is_u64());
}

#[test]
fn a_trace_describes_each_step() {
    let output = explore(&["trace", "s1-clock-jump", "mutual-exclusion"]);
    assert_eq!(output.status.code(), Some(0));
    let stdout = text(&output.stdout);
    for part in ["A starts: asks every node", "A has the lock", "CLOCK JUMP", "B has the lock"] {
        assert!(stdout.contains(part), "{part} is not in\n{stdout}");
    }
    assert!(stdout.contains("no key, counter 0 -> key A's for 3"), "{stdout}");
}

#[test]
fn a_trace_without_a_property_shows_the_violation_and_names_the_other_properties() {
    let output = explore(&["trace", "s1-clock-jump"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    assert_eq!(output.stdout, explore(&["trace", "s1-clock-jump", "mutual-exclusion"]).stdout);
    assert!(text(&output.stderr).contains("no-lost-update"), "{}", text(&output.stderr));
    let safe = text(&explore(&["trace", "fact7-classic"]).stdout);
    assert!(safe.contains("shows `all-win`"), "{safe}");
}

#[test]
fn a_lost_update_shows_its_values() {
    let stdout = text(&explore(&["trace", "s6-failover", "no-lost-update"]).stdout);
    assert_eq!(stdout.matches("reads the guarded value: 0").count(), 2, "{stdout}");
    assert_eq!(stdout.matches("write of 1 is accepted").count(), 2, "{stdout}");
}

#[test]
fn every_model_is_listed_checked_and_traced() {
    let json = |args: &[&str]| -> serde_json::Value {
        let output = explore(args);
        assert_eq!(output.status.code(), Some(0), "{args:?}: {}", text(&output.stderr));
        serde_json::from_slice(&output.stdout).expect("one JSON document")
    };
    let list = json(&["list", "--json"]);
    let listed = list["scenarios"].as_array().expect("a list");
    let mut models: Vec<&str> = listed.iter().filter_map(|scenario| scenario["model"].as_str()).collect();
    models.dedup();
    let failures = [
        "s6-failover",
        "qm-leave-once",
        "m-resend-ignored",
        "wait-no-gate",
        "semaphore-counting",
        "several-unordered",
        "rwlock-slot-skipped",
        "leadership-trusts-grant",
        "failover-unseen",
        "servers-unidentified",
        "power-unsynced-read",
        "two-locks-one-mark",
        "store-tokens-pause",
        "store-numbers-restart",
        "update-trusts-refusal",
        "queued-inherits-late",
        "offer-only-new-id",
        "priority-one-by-one",
        "fallback-unsorted",
        "read-version-not-advanced",
        "guard-no-version",
        "task-charges-by-age",
        "embeddings-version-only",
        "file-no-fence",
    ];
    assert_eq!(models.len(), failures.len(), "{models:?}");
    for (model, name) in models.into_iter().zip(failures) {
        let checked = &json(&["check", name, "--json"])["scenarios"][0];
        assert_eq!(checked["model"], model);
        let trace =
            redfence_model::explorer::trace::Trace::from_json(&json(&["trace", name, "--json"]).to_string())
                .expect("a trace");
        assert_eq!(checked["properties"][0]["steps"], trace.steps.len(), "{name}");
        assert!(!trace.moment(trace.steps.len()).violated.is_empty(), "{name}");
    }
    let drawn = explore(&["trace", "wait-no-gate", "--svg", "unused.svg"]);
    assert!(drawn.status.code() == Some(2) && text(&drawn.stderr).contains("no diagram"));
}

#[test]
fn an_invariant_that_holds_has_no_trace() {
    let output = explore(&["trace", "fact7-classic", "mutual-exclusion"]);
    assert_eq!(output.status.code(), Some(0));
    assert!(text(&output.stdout).contains("there is no trace"));
}

#[test]
fn the_list_names_every_scenario_once() {
    let output = explore(&["list", "--json"]);
    let document: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one JSON document");
    let names: Vec<&str> =
        document["scenarios"].as_array().expect("a list").iter().filter_map(|s| s["name"].as_str()).collect();
    let lines = text(&explore(&["list"]).stdout);
    assert_eq!(lines.lines().count(), names.len());
    assert!(names.contains(&"fact3-tokens"));
}

#[test]
fn a_scenario_is_described_alone_as_on_the_page_of_all() {
    let one = text(&explore(&["describe", "fact4-fence-on-writes"]).stdout);
    for part in
        ["Assumes: nodes: 3, clients: 2", "no-lost-update violated in 16", "Excluded by: [protected writes]"]
    {
        assert!(one.contains(part), "{part} is not in\n{one}");
    }
    let all = text(&explore(&["describe"]).stdout);
    assert!(all.starts_with("# Model scenarios\n"));
    assert!(all.contains(&one));
    for (name, advice) in [("fact4-fence-on-write", "did you mean"), ("custom~pause=1", "explore check")] {
        let output = explore(&["describe", name]);
        assert_eq!(output.status.code(), Some(2), "{name}");
        assert!(text(&output.stderr).contains(advice), "{}", text(&output.stderr));
    }
}

#[test]
fn a_trace_file_is_printed_and_drawn_and_an_invalid_one_exits_with_2() {
    let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/support/counterexamples");
    let file = folder.join("s3-empty-restart-mutual-exclusion.json");
    let file = file.to_str().expect("a plain path");
    let printed = explore(&["draw", file]);
    assert_eq!(printed.status.code(), Some(0), "{}", text(&printed.stderr));
    for part in ["11 steps; violated from step 11: mutual-exclusion", "WIPE 0", "B has the lock"] {
        assert!(text(&printed.stdout).contains(part), "{part} is not in\n{}", text(&printed.stdout));
    }
    let temp_path = |name: &str| format!("{}/{name}", env!("CARGO_TARGET_TMPDIR"));
    let picture = temp_path("from-file.svg");
    assert_eq!(explore(&["draw", file, "--svg", &picture]).status.code(), Some(0));
    let drawn = std::fs::read_to_string(&picture).expect("a picture");
    let committed = include_str!("../testdata/s3-empty-restart-mutual-exclusion.svg");
    assert_eq!(drawn, committed, "a file is drawn as the model's own trace is");

    let original = std::fs::read_to_string(file).expect("a file");
    let colored = temp_path("colored");
    std::fs::write(&colored, original.replace("WIPE", "\\u001b[31mWIPE")).expect("written");
    let printed = text(&explore(&["draw", &colored]).stdout);
    assert!(printed.contains("[31mWIPE") && !printed.contains('\u{1b}'), "{printed}");

    let out_of_range = original.replacen("\"sent\": 1", "\"sent\": 99", 1);
    let bad = [
        ("no-json", "}", "not JSON"),
        ("no-schema", "{\"steps\": []}", "no `schema`"),
        ("other-schema", "{\"schema\": \"redfence.trace/9\"}", "`redfence.trace/9`"),
        ("too-little", "{\"schema\": \"redfence.trace/1\"}", "missing field"),
        ("far", out_of_range.as_str(), "names step 99, but there are 11 steps"),
    ];
    for (name, content, reason) in bad {
        let file = temp_path(name);
        std::fs::write(&file, content).expect("written");
        let output = explore(&["draw", &file]);
        assert_eq!(output.status.code(), Some(2), "{name}");
        let stderr = text(&output.stderr);
        assert!(stderr.contains(reason) && stderr.contains(&file), "{name}: {stderr}");
        assert_eq!(explore(&["serve", "--port", "0", "--trace", &file]).status.code(), Some(2), "{name}");
    }
    assert_eq!(explore(&["draw", "/nowhere/at/all.json"]).status.code(), Some(2));
    let huge = temp_path("huge");
    std::fs::File::create(&huge).and_then(|file| file.set_len(1 << 30)).expect("written");
    assert!(text(&explore(&["draw", &huge]).stderr).contains("less than 64 MiB"));
}

#[test]
fn lock_and_queue_scenarios_are_checked_by_name() {
    let output = explore(&["check", "--json", "v2-two-nodes", "qm-leave-once"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let document: serde_json::Value = serde_json::from_slice(&output.stdout).expect("one JSON document");
    assert_eq!(document["checker"], "stateright");
    assert_eq!(document["scenarios"][0]["states"], 558);
    assert_eq!(document["scenarios"][1]["properties"][0]["found"], "violated");
    assert_eq!(document["scenarios"][1]["properties"][0]["steps"], 4);
}

#[test]
#[cfg(target_os = "linux")]
fn the_memory_limit_abandons_one_scenario_without_a_verdict() {
    let output = explore(&["check", "--max-memory=1", "j2-two-joiners", "v2-two-nodes"]);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output.stderr).contains("j2-two-joiners: abandoned at the memory limit of 1 MiB"));
    let lines = text(&output.stdout);
    assert!(lines.contains("token-order unknown") && lines.contains("2 scenarios"), "{lines}");
    assert_eq!(explore(&["check", "--max-memory=0"]).status.code(), Some(2));
}

#[test]
fn the_lessons_are_written_as_files_that_link_only_to_each_other_and_the_manual() {
    let parent = format!("{}/lessons-{}", env!("CARGO_TARGET_TMPDIR"), std::process::id());
    let folder = format!("{parent}/explorer");
    let output = explore(&["lessons", &folder, "--manual", "../index.html"]);
    assert_eq!(output.status.code(), Some(0), "{}", text(&output.stderr));
    let read = |name: &str| std::fs::read_to_string(format!("{folder}/{name}")).expect(name);
    let names: Vec<String> =
        redfence_model::explorer::tour::lessons().map(|it| format!("{}.html", it.name)).collect();
    assert_eq!(std::fs::read_dir(&folder).expect("a folder").count(), names.len() + 1);
    assert_eq!(read("index.html"), read(&names[0]));
    for name in &names {
        let page = read(name);
        assert!(page.contains("href=\"../index.html\""), "{name}");
        assert!(!["src=", "url(", "fetch("].iter().any(|load| page.contains(load)), "{name}");
        for link in page.split("href=\"").skip(1).filter_map(|rest| rest.split('"').next()) {
            let exists = match link.strip_prefix('#') {
                Some(id) => page.contains(&format!("id=\"{id}\"")),
                None => link == "../index.html" || names.iter().any(|name| name == link),
            };
            assert!(exists, "{name} links to {link}");
        }
    }

    assert!(explore(&["lessons", &folder]).status.success());
    assert!(!read("index.html").contains("Manual"));
    let file = format!("{folder}/index.html");
    let blocked = explore(&["lessons", &file]);
    assert_eq!(blocked.status.code(), Some(1));
    assert!(text(&blocked.stderr).contains(&file), "{}", text(&blocked.stderr));
    for url in ["", "two words", "mailto:manual"] {
        let refused = explore(&["lessons", &folder, "--manual", url]);
        assert_eq!(refused.status.code(), Some(2), "{url}");
        assert!(text(&refused.stderr).contains("expected a relative URL"), "{url}");
    }
    assert_eq!(explore(&["lessons"]).status.code(), Some(2));
    std::fs::remove_dir_all(parent).expect("the files can be removed");
}
