//! `redfence run --min-hold` on a back end that extends by any TTL, and on one whose TTL is fixed.

use rustix::process::Signal;

use super::{Job, SOON, runs};
use crate::memory::available;
use crate::servers::Servers;
use crate::support::{PostgresServer, require_postgres, wait_until};
use crate::{command, redfence};

/// Runs `case` with the option that names each back end.
fn on_each(case: impl Fn(&str)) {
    let nodes = Servers::initialized(3);
    case(&format!("--nodes={}", nodes.urls()));
    if available(require_postgres()) {
        let server = PostgresServer::start();
        case(&format!("--backend={}", PostgresServer::url_at(server.addr(), "postgres")));
    }
}

/// Seconds until the lock expires, or `None` if it is free.
fn remaining(service: &str, name: &str) -> Option<u64> {
    let status = redfence(&["status", name, service, "--json"]).expect(0).json();
    status["remaining_ms"].as_u64().map(|millis| millis / 1_000)
}

#[test]
fn the_minimum_hold_outlives_the_process() {
    on_each(|service| {
        let cases = [
            ("stopped", Signal::TERM, &["--min-hold=10m"][..]),
            ("killed", Signal::KILL, &["--min-hold=10m"]),
            ("cron", Signal::TERM, &["--min-hold=1m", "--nowait", "--outage-timeout=9m"]),
        ];
        for (name, signal, options) in cases {
            let mut job = Job::spawn(command(&[&["run", name, service, "-c", "echo $$"], options].concat()));
            let id = job.line();
            wait_until(SOON, || !runs(&id));
            job.signal(signal);
            assert_eq!(job.ends(), (signal == Signal::TERM).then_some(0));
            let left = remaining(service, name);
            assert!(left.is_some_and(|left| (500..=615).contains(&left)), "{name} on {service}: {left:?}");
        }
    });
}

#[test]
fn the_lock_is_released_after_the_hold_or_if_the_command_did_not_finish() {
    on_each(|service| {
        for options in [&["--min-hold=1s"][..], &["--min-hold=3s", "--ttl=3s"]] {
            redfence(&[&["run", "r", service, "-c", "true"], options].concat()).expect(0);
            assert_eq!(remaining(service, "r"), None, "{options:?} on {service}");
        }
        redfence(&["run", "r", service, "--min-hold=10m", "--", "no-such-command"]).expect(127);
        assert_eq!(remaining(service, "r"), None, "{service}");

        let mut job =
            Job::spawn(command(&["run", "r", service, "--min-hold=10m", "-c", "echo; exec sleep 60"]));
        job.line();
        job.signal(Signal::TERM);
        assert_eq!((job.ends(), remaining(service, "r")), (Some(143), None), "{service}");
    });
}
