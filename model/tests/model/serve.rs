//! Tests the explorer's HTTP server: every route, and invalid input. `form.rs` tests the searches of `/run`.

use std::process::Command;

use redfence_testing::{DEADLINE, wait_until};

use crate::server::Server;

#[test]
fn every_page_is_served_and_loads_nothing_from_other_hosts() {
    let server = Server::start();
    server.get("/scenarios").assert_contains(
        200,
        &[
            "What Redlock can and cannot do",
            "C9 ",
            "violated in",
            "\u{21b3} repaired",
            "id=\"fact5-fence-timed\"",
        ],
    );
    let trace = server.get_after_search("/trace/s3-empty-restart/mutual-exclusion");
    trace.assert_contains(
        200,
        &[
            "<svg",
            "violates mutual-exclusion",
            "step 11 of 11",
            "What can happen next",
            "The diagram as a table",
        ],
    );
    server
        .get("/trace/s3-empty-restart/mutual-exclusion?at=9")
        .assert_contains(200, &["WIPE 0", "step 9 of 11", "\u{2713} mutual-exclusion"]);
    server.get("/path/s3-empty-restart").assert_contains(200, &["step 0 of 0", "A starts: asks every node"]);
    let fork = server.get("/path/s3-empty-restart?steps=0.0.0&at=2&from=mutual-exclusion");
    fork.assert_contains(200, &["what if?", "The trace it was forked from", "step 2 of 3"]);
    let pair = server.get("/compare?a=s3-empty-restart/mutual-exclusion&b=s3-empty-restart-repaired");
    pair.assert_contains(200, &["first difference", "cannot happen there"]);
    server.get("/run?scenario=fact7-classic").assert_contains(200, &["Search a scenario"]);
    server.get("/style.css").assert_contains(200, &["prefers-color-scheme"]);
    server.get("/stepper.js").assert_contains(200, &["keydown"]);
    server.get("/app.js").assert_contains(200, &["keydown"]);
    for path in ["/", "/scenarios", "/tour", "/trace/s3-empty-restart/mutual-exclusion", "/run"] {
        let reply = server.get(path);
        assert!(reply.head.contains("default-src 'none'"), "{}", reply.head);
        let body = reply.body.replace("http://www.w3.org/2000/svg", "");
        assert!(
            !body.contains("http://") && !body.contains("https://") && !body.contains("src=\"//"),
            "{path}"
        );
    }
}

#[test]
fn the_table_of_scenarios_explains_its_verdicts_and_every_property() {
    let page = Server::start().get("/scenarios");
    page.assert_contains(
        200,
        &["violated in 11 steps", "<dt>\u{b7}</dt>", "reached</span></dt>", "about a real system"],
    );
    for scenario in redfence_model::world::scenario::everything() {
        for name in scenario.expect.iter().map(|expect| expect.property.as_str()) {
            let term = if name.starts_with("fault-") { "fault-NAME" } else { name };
            assert!(page.body.contains(&format!("<dt>{term}</dt>")), "{name}");
        }
    }
}

#[test]
fn the_heading_of_a_trace_says_whether_it_violates_its_property() {
    let server = Server::start();
    for (path, heading) in [
        ("/trace/s3-empty-restart/mutual-exclusion", "trace that violates <code>mutual-exclusion"),
        ("/trace/fact7-classic/all-win", "trace that shows <code>all-win"),
        ("/models/store-repeated-token/no-lost-update", "trace that violates <code>no-lost-update"),
    ] {
        server.get_after_search(path).assert_contains(200, &[heading]);
    }
}

#[test]
fn the_browser_of_states_says_that_it_has_one_node() {
    Server::start()
        .get("/path/s10-pause-one-node")
        .assert_contains(200, &["1 node, 2 clients", "only one node"]);
}

#[test]
fn a_lesson_says_when_its_runs_differ_in_length() {
    let server = Server::start();
    server.get("/tour/clock-jump").assert_contains(200, &["the failure takes 15 steps and the repair 19"]);
    assert!(!server.get("/tour/partition").body.contains("react differently"));
}

#[test]
fn the_front_page_is_the_first_lesson_unless_it_has_a_query() {
    let server = Server::start();
    let front = server.get("/");
    front.assert_contains(200, &["1. A pause loses an update", "href=\"/scenarios\""]);
    assert_eq!(front.body, server.get("/tour/pause").body);
    assert!(server.get("/?a=1&b").assert_contains(307, &[]).head.contains("location: /scenarios?a=1&b\r\n"));
}

#[test]
fn every_lesson_has_a_page_whose_links_replay_its_schedule() {
    let server = Server::start();
    for lesson in redfence_model::explorer::tour::lessons() {
        let address = format!("/tour/{}", lesson.name);
        server.get("/tour").assert_contains(200, &[&address]);
        let page = server.get(&address);
        page.assert_contains(200, &[lesson.sides[0].title, lesson.sides[1].title]);
        let runs = page.body.split("href=\"/path/").skip(1).filter_map(|rest| rest.split('"').next());
        let runs: Vec<String> = runs.map(|run| format!("/path/{}", run.replace("&amp;", "&"))).collect();
        assert_eq!(runs.len(), 2, "{address}");
        server
            .get(&runs[0].replace('?', "/svg?"))
            .assert_contains(200, &[&format!("violates {}", lesson.property.name())]);
        server.get(&runs[1]).assert_contains(200, &[&address, "step 0 of"]);
    }
    server.get("/tour/nothing").assert_contains(404, &["no lesson is named", "/tour/pause"]);
}

#[test]
fn a_comparison_marks_no_step_where_only_a_counter_differs() {
    let pair = Server::start().get("/compare?a=s1-clock-jump/0.0.0&b=s1-clock-jump-fenced");
    pair.assert_contains(200, &["counter 1", "Both take the same steps"]);
}

#[test]
fn a_comparison_marks_the_step_in_which_a_node_refuses() {
    let pair = Server::start().get("/compare?a=s3-empty-restart/mutual-exclusion&b=s3-empty-restart-fenced");
    pair.assert_contains(200, &["step 10"]);
}

#[test]
fn every_scenario_of_the_registry_is_on_a_page() {
    let server = Server::start();
    let pages = server.get("/scenarios").body + &server.get("/models").body;
    for entry in redfence_model::checker::registry::everything() {
        assert!(pages.contains(&format!("id=\"{}\"", entry.name)), "{}", entry.name);
    }
    let address = "/models/store-repeated-token/no-lost-update";
    server.get("/models").assert_contains(200, &[address]);
    server
        .get_after_search(address)
        .assert_contains(200, &["reads", "violates no-lost-update", "requires that"]);
    server.get("/models/store-pairs/nothing").assert_contains(404, &["has no property named"]);
    server.get("/models/nothing/no-lost-update").assert_contains(404, &["no scenario is named"]);
}

#[test]
fn the_front_page_links_to_the_semaphore_counterexample() {
    let server = Server::start();
    server.get("/").assert_contains(200, &["href=\"/semaphore\""]);
    let parts =
        ["at-most-k-holders violated in 6 steps", "<strong>A B C</strong>", "at-most-k-holders holds"];
    server.get("/semaphore").assert_contains(200, &parts);
}

#[test]
fn a_trace_can_be_exported() {
    let server = Server::start();
    let json = server.get_after_search("/trace/s3-empty-restart/mutual-exclusion/json");
    let trace = redfence_model::explorer::trace::Trace::from_json(&json.body).expect("a trace");
    assert_eq!(trace.steps.len(), 11);
    let path: Vec<String> = trace.path().expect("a path").iter().map(usize::to_string).collect();
    let again = server.get(&format!("/path/s3-empty-restart/json?steps={}", path.join(".")));
    assert_eq!(again.body, json.body, "the steps in the address are the whole trace");
    let svg = server.get("/trace/s3-empty-restart/mutual-exclusion/svg");
    svg.assert_contains(200, &["<?xml", "</svg>"]);
    assert!(svg.head.contains("image/svg+xml"));
    let html = server.get("/trace/s3-empty-restart/mutual-exclusion/html");
    html.assert_contains(200, &["<svg", "<style>", "whose keys"]);
    assert!(!html.body.contains(" src=") && !html.body.contains("<link"), "it needs nothing else");
    assert!(html.head.contains("default-src 'none'") && html.head.contains("sandbox"), "{}", html.head);
}

#[test]
fn bad_addresses_get_a_page_that_says_what_is_wrong() {
    let server = Server::start();
    server.get("/path/s3-empty-restrt").assert_contains(404, &["no scenario is named", "s3-empty-restart"]);
    server
        .get("/trace/s3-empty-restart/beleif")
        .assert_contains(404, &["has no property named", "/trace/s3-empty-restart/mutual-exclusion"]);
    server
        .get_after_search("/trace/fact7-classic/mutual-exclusion")
        .assert_contains(404, &["there is no trace"]);
    server
        .get("/path/s3-empty-restart?steps=0.99")
        .assert_contains(404, &["step 2 is not possible: action 99", "/path/s3-empty-restart?steps=0\""]);
    server.get("/path/s3-empty-restart?steps=0.x").assert_contains(400, &["steps are numbers"]);
    server.get("/path/s3-empty-restart?steps=-1").assert_contains(400, &["steps are numbers"]);
    server
        .get("/path/s3-empty-restart?steps=99999999999999999999999")
        .assert_contains(400, &["steps are numbers"]);
    server
        .get(&format!("/path/s3-empty-restart?steps=0{}", ".0".repeat(1_000)))
        .assert_contains(400, &["at most 1000"]);
    server.get("/path/s3-empty-restart?steps=0&at=7").assert_contains(404, &["there is no step 7"]);
    server.get("/path/s3-empty-restart?at=many").assert_contains(400, &["number of a step"]);
    server.get("/path/s3-empty-restart/pdf").assert_contains(404, &["json, svg or html"]);
    server.get("/compare").assert_contains(400, &["is missing"]);
    server.get("/compare?a=s3-empty-restart&b=x").assert_contains(400, &["is not SCENARIO/PROPERTY"]);
    server.get("/nowhere").assert_contains(404, &["there is no page /nowhere"]);
    server.get("/%3Cscript%3E/%ff").assert_contains(404, &["there is no page"]);
    server.get("/path/%ff").assert_contains(400, &["UTF-8"]);
    server.get("/path/%3Cscript%3Ealert(1)%3C%2Fscript%3E").assert_contains(404, &["&lt;script&gt;"]);
    server.post("/tour", "").assert_contains(405, &["POST is not allowed"]);
    server.post("/run", "nonsense").assert_contains(400, &["<code>scenario</code> is missing"]);
    server.post("/run", "scenario=nope").assert_contains(404, &["no scenario is named"]);
    server.post("/run", "scenario=fact7-classic&states=0").assert_contains(400, &["at least 1"]);
    server
        .post("/run", "scenario=fact7-classic&states=99999999999")
        .assert_contains(400, &["more than this page searches"]);
}

#[test]
fn foreign_hosts_and_cross_origin_posts_are_refused() {
    let server = Server::start();
    server.request("GET / HTTP/1.1\r\nHost: evil.example", "").assert_contains(403, &["only for 127.0.0.1"]);
    let host = &server.address;
    let foreign = format!("POST /run HTTP/1.1\r\nHost: {host}\r\nOrigin: http://evil.example");
    server.request(&foreign, "scenario=fact7-classic").assert_contains(403, &[]);
    let own = format!("POST /run HTTP/1.1\r\nHost: {host}\r\nOrigin: http://{host}");
    server.request(&own, "scenario=fact7-classic").assert_contains(303, &[]);
}

#[test]
fn every_step_of_a_question_that_holds_is_marked_as_safe() {
    let server = Server::start();
    let marked = |path: &str| {
        wait_until(DEADLINE, || Some(server.get(path).body).filter(|body| !body.contains("data-pending")))
    };
    for steps in ["-", "0.0.0"] {
        let page = marked(&format!("/path/custom~pause=1?steps={steps}"));
        assert!(page.matches("no violation within the bounds").count() > 2, "{page}");
        assert!(!page.contains("search cut short"), "{page}");
    }
    let unfenced = marked("/path/custom~nodes=1~pause=1~fence=none");
    assert!(unfenced.contains("no-lost-update violated in 17 steps"), "{unfenced}");
    let without_invariants = marked("/path/l4-split-vote?steps=-");
    assert!(!without_invariants.contains("a complete search of this question"), "{without_invariants}");
}

#[test]
fn a_browser_that_is_cut_short_offers_the_counterexample_of_the_answer() {
    let server = Server::start();
    server.post("/run", "scenario=custom&nodes=5&clients=3&fence=none&pause=1").assert_contains(303, &[]);
    let end = server.wait_for_the_run();
    let path = format!("/path/{}", end["scenario"].as_str().expect("a name"));
    let page =
        wait_until(DEADLINE, || Some(server.get(&path).body).filter(|body| !body.contains("data-pending")));
    assert!(page.contains("Start on a trace that violates no-lost-update"), "{page}");
}

#[test]
fn staterights_explorer_serves_the_one_file_model_on_loopback() {
    let server = Server::of_command("stateright", &["--no-fence"]);
    assert!(server.address.starts_with("127.0.0.1:"), "{}", server.address);
    server.get("/").assert_contains(200, &["Stateright Explorer"]);
    server.get("/.status").assert_contains(200, &["Redlock", "no-lost-update"]);
    let words =
        ["A asks every node for the lock", "client A: waits for the nodes", "node 0: counter 0, no key"];
    server.get("/.states/0").assert_contains(200, &words);
    server
        .get("/.states/0/0")
        .assert_contains(200, &["node 0 answers A's next request", "A's key, ticks left: 3"]);
    let port = server.address.rsplit(':').next().expect("a port");
    let second = crate::cli::explore(&["stateright", "--port", port]);
    assert_eq!(second.status.code(), Some(1));
    assert!(crate::cli::text(&second.stderr).contains("choose another"));
}

#[test]
fn a_port_in_use_is_reported() {
    let server = Server::start();
    let port = server.address.rsplit(':').next().expect("a port");
    for args in [vec!["serve", "--port", port], vec!["--port", port]] {
        let second = Command::new(env!("CARGO_BIN_EXE_explore")).args(args).output().expect("explore runs");
        assert_eq!(second.status.code(), Some(1));
        let text = String::from_utf8_lossy(&second.stderr);
        assert!(text.contains(&format!("port {port} of 127.0.0.1 is in use")), "{text}");
    }
}

#[test]
fn traces_from_files_have_pages_of_their_own() {
    let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/support/counterexamples");
    let file = |name: &str| format!("{folder}/{name}.json");
    let first = file("s3-empty-restart-mutual-exclusion");
    let second = file("s10-pause-after-check-no-lost-update");
    let server = Server::with(&["--trace", &first, &second]);
    server
        .get("/file/1")
        .assert_contains(200, &["step 11 of 11", "WIPE 0", "mutual-exclusion violated", "<svg", &second]);
    server.get("/file/2?at=8").assert_contains(200, &["step 8 of 21", "A PAUSES", "href=\"/file/2?at=9\""]);
    server.get("/file/2?at=22").assert_contains(404, &["21 steps"]);
    server.get("/file/3").assert_contains(404, &["2 were given", "/file/1"]);
    server.get("/file/x").assert_contains(400, &[]);
    Server::start().get("/file/1").assert_contains(404, &["--trace FILE"]);
}
