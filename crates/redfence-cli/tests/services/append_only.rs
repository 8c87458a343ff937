//! Follows the advice to enable the append-only file, on a server that has a store and another application's key.

use crate::support::{DEADLINE, Options, RedisServer, Restart, live, wait_until};
use crate::{CommandOutput, redfence};

const DANGER: &str = "erases every key of every application";

/// What the advice must name, in this order.
const STEPS: [&str; 11] = [
    "all writers",
    "SAVE",
    "CONFIG SET appendfsync always",
    "CONFIG SET appendonly yes",
    "aof_enabled:1",
    "aof_rewrite_in_progress:0",
    "aof_rewrite_scheduled:0",
    "aof_last_bgrewrite_status:ok",
    "CONFIG REWRITE",
    "same data directory",
    "the writers",
];

#[track_caller]
pub(crate) fn assert_gives_the_procedure(advice: &str) {
    let (_, mut rest) = advice.split_once(DANGER).unwrap_or_else(|| panic!("no danger is named: {advice}"));
    for step in STEPS {
        (_, rest) = rest.split_once(step).unwrap_or_else(|| panic!("{step} is missing or early: {advice}"));
    }
}

fn put(store: &str, key: &str) -> CommandOutput {
    redfence(&["memory", "put", key, "kept", "--store", store])
}

/// A server with Redis's default persistence, whose data is in no snapshot yet.
fn used_server() -> RedisServer {
    let server = Options::new().append_only(false).append_fsync("everysec").start();
    put(&format!("{}?trust_settings=yes", server.url()), "notes").expect(0);
    server.ask::<()>(&["SET", "other-application", "kept"]);
    server
}

#[track_caller]
fn assert_kept(server: &RedisServer, key: &str) {
    assert_eq!(server.get("other-application").as_deref(), Some("kept"));
    assert_eq!(redfence(&["memory", "get", key, "--store", &server.url()]).expect(0).stdout, "kept");
}

/// Does one of [`STEPS`].
fn follow(server: &RedisServer, step: &str) {
    if step.starts_with("aof_") {
        wait_until(DEADLINE, || server.ask::<String>(&["INFO", "persistence"]).contains(step));
    } else if step.starts_with(char::is_uppercase) {
        server.ask::<()>(&Vec::from_iter(step.split(' ')));
    }
}

#[live]
fn the_refusal_the_doctor_and_the_manual_give_the_danger_and_every_step() {
    let server = used_server();
    assert_gives_the_procedure(&put(&server.url(), "more").expect(69).stderr);
    let report = redfence(&["doctor", "--json", "--store", &server.url()]).expect(2).json();
    assert_gives_the_procedure(report["findings"][0]["next"].as_str().unwrap());
    assert_gives_the_procedure(crate::common::page("docs/operations.md"));
}

#[live]
fn a_crash_after_any_step_loses_nothing_that_was_saved() {
    let server = used_server();
    let saved = STEPS.iter().position(|step| *step == "SAVE").unwrap();
    let rewritten = STEPS.iter().position(|step| *step == "CONFIG REWRITE").unwrap();
    // As the advice says, the operator begins again after each crash.
    for last in saved..=rewritten {
        STEPS[..=last].iter().for_each(|step| follow(&server, step));
        server.restart(Restart::KeepData);
        assert_kept(&server, "notes");
    }
    put(&server.url(), "more").expect(0);
    server.restart(Restart::KeepData);
    assert_kept(&server, "more");
    redfence(&["doctor", "--store", &server.url()]).expect(0);
}

#[live]
fn a_restart_with_the_settings_keeps_the_data_only_after_the_other_steps() {
    for follows_the_steps in [true, false] {
        let server = used_server();
        let last = if follows_the_steps { "CONFIG REWRITE" } else { "CONFIG SET appendfsync always" };
        STEPS.iter().take_while(|step| **step != last).for_each(|step| follow(&server, step));
        server.append_config("appendonly yes\nappendfsync always");
        server.restart(Restart::KeepData);
        if follows_the_steps {
            assert_kept(&server, "notes");
        } else {
            assert_eq!(server.keys("*"), [""; 0], "this is the danger that the advice names");
        }
    }
}
