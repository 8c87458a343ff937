//! `redfence run --min-hold` on a back end that extends by any TTL, and on one whose TTL is fixed.

use std::any::Any;

use rustix::process::Signal;

use crate::common::job::{Job, is_running};
use crate::servers::Servers;
use crate::support::{PostgresServer, SHORT_DEADLINE, Variant, live, require_postgres, wait_until};
use crate::{command, redfence};

#[derive(Clone, Copy, PartialEq)]
enum Backend {
    Embedded,
    Postgres,
}

impl Variant for Backend {
    fn test_name(self, module: &str, function: &str) -> String {
        match self {
            Self::Embedded => format!("{module}::embedded::{function}"),
            Self::Postgres => format!("{module}::postgres::{function}"),
        }
    }

    fn require(self) -> Result<(), String> {
        match self {
            Self::Embedded => Ok(()),
            Self::Postgres => require_postgres(),
        }
    }
}

impl Backend {
    /// Returns the option that names the back end, and its servers, which run until they are dropped.
    fn start(self) -> (String, Box<dyn Any>) {
        match self {
            Self::Embedded => {
                let nodes = Servers::initialized(3);
                (format!("--nodes={}", nodes.urls()), Box::new(nodes))
            }
            Self::Postgres => {
                let server = PostgresServer::start();
                (format!("--backend={}", PostgresServer::url_at(server.addr(), "postgres")), Box::new(server))
            }
        }
    }
}

/// Seconds until the lock expires, or `None` if it is free.
fn remaining(service: &str, name: &str) -> Option<u64> {
    let status = redfence(&["status", name, service, "--json"]).expect(0).json();
    status["remaining_ms"].as_u64().map(|millis| millis / 1_000)
}

#[live(on = [Backend::Embedded, Backend::Postgres])]
fn the_minimum_hold_outlives_the_process(backend: Backend) {
    let (service, _servers) = backend.start();
    let service = service.as_str();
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

#[live(on = [Backend::Embedded, Backend::Postgres])]
fn the_lock_is_released_after_the_hold_or_if_the_command_did_not_finish(backend: Backend) {
    let (service, _servers) = backend.start();
    let service = service.as_str();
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
