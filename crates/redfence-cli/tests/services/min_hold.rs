//! `redfence run --min-hold` on a back end that extends by any TTL, and on one whose TTL is fixed.

use rustix::process::Signal;

use crate::common::job::{Job, is_running};
use crate::servers::Servers;
use crate::support::{Live, PostgresServer, SHORT_DEADLINE, require_postgres, wait_until};
use crate::{command, no_requirement, redfence};

pub(crate) fn tests() -> Vec<Live> {
    let cases = [
        on_each_backend("the_minimum_hold_outlives_the_process", the_minimum_hold_outlives_the_process),
        on_each_backend(
            "the_lock_is_released_after_the_hold_or_if_the_command_did_not_finish",
            the_lock_is_released_after_the_hold_or_if_the_command_did_not_finish,
        ),
    ];
    cases.into_iter().flatten().collect()
}

/// One test for each back end. `case` gets the option that names it.
fn on_each_backend(name: &str, case: fn(&str)) -> [Live; 2] {
    let embedded = Live::sync(&format!("min_hold::embedded::{name}"), move || {
        let nodes = Servers::initialized(3);
        case(&format!("--nodes={}", nodes.urls()));
    });
    let postgres = Live::sync(&format!("min_hold::postgres::{name}"), move || {
        let server = PostgresServer::start();
        case(&format!("--backend={}", PostgresServer::url_at(server.addr(), "postgres")));
    });
    [embedded.needing(no_requirement), postgres.needing(require_postgres)]
}

/// Seconds until the lock expires, or `None` if it is free.
fn remaining(service: &str, name: &str) -> Option<u64> {
    let status = redfence(&["status", name, service, "--json"]).expect(0).json();
    status["remaining_ms"].as_u64().map(|millis| millis / 1_000)
}

fn the_minimum_hold_outlives_the_process(service: &str) {
    let cases = [
        ("stopped", Signal::TERM, &["--min-hold=10m"][..]),
        ("killed", Signal::KILL, &["--min-hold=10m"]),
        ("cron", Signal::TERM, &["--min-hold=1m", "--nowait", "--outage-timeout=9m"]),
    ];
    for (name, signal, options) in cases {
        let mut job = Job::spawn(command(&[&["run", name, service, "-c", "echo $$"], options].concat()));
        let id = job.line();
        wait_until(SHORT_DEADLINE, || !is_running(&id));
        job.signal(signal);
        assert_eq!(job.wait_for_exit(), (signal == Signal::TERM).then_some(0));
        let left = remaining(service, name);
        assert!(left.is_some_and(|left| (500..=615).contains(&left)), "{name} on {service}: {left:?}");
    }
}

fn the_lock_is_released_after_the_hold_or_if_the_command_did_not_finish(service: &str) {
    for options in [&["--min-hold=1s"][..], &["--min-hold=3s", "--ttl=3s"]] {
        redfence(&[&["run", "r", service, "-c", "true"], options].concat()).expect(0);
        assert_eq!(remaining(service, "r"), None, "{options:?} on {service}");
    }
    redfence(&["run", "r", service, "--min-hold=10m", "--", "no-such-command"]).expect(127);
    assert_eq!(remaining(service, "r"), None, "{service}");

    let mut job = Job::spawn(command(&["run", "r", service, "--min-hold=10m", "-c", "echo; exec sleep 60"]));
    job.line();
    job.signal(Signal::TERM);
    assert_eq!((job.wait_for_exit(), remaining(service, "r")), (Some(143), None), "{service}");
}
