//! Runs the documented cron job on three machines during failovers and restarts. A tick is one scheduled run.

use std::fs;
use std::thread;
use std::time::Duration;

use super::{Deployment, cron_job};
use crate::LONG_TEST_TIMEOUT;
use crate::support::{
    DEADLINE, KillOnDrop, Options, PostgresServer, RedisCluster, SentinelGroup, Stopwatch, live,
    require_postgres, wait_until,
};

const MACHINES: usize = 3;

/// The number of ticks per fault. The fault is injected at the fifth.
const TICKS: u32 = 20;
const PERIOD: Duration = Duration::from_millis(300);

/// The maximum delay of a machine's start.
const MAX_START_DELAY_MS: u32 = 1_500;

/// Longer than the cron line's `--outage-timeout`.
const OUTAGE_DEADLINE: Duration = DEADLINE.saturating_mul(3);

/// Simulated machines that share one lock service.
struct Fleet {
    deployment: Deployment,
    /// The environment variable that names the service.
    variable: &'static str,
    url: String,
    rng: fastrand::Rng,
    ticks: u32,
}

impl Fleet {
    fn new(variable: &'static str, url: String) -> Self {
        let fleet = Self {
            deployment: Deployment::start(),
            variable,
            url,
            rng: fastrand::Rng::with_seed(1),
            ticks: 0,
        };
        let first = fleet.start("first");
        wait_until(OUTAGE_DEADLINE, || fleet.runs("first") == 1);
        drop(first);
        fleet
    }

    /// Ticks overlap, so each has its own lock. The job logs that name.
    fn start(&self, tick: &str) -> KillOnDrop {
        let job = cron_job().replace("run backup ", &format!("run {tick} "));
        let mut cron = self.deployment.cron(&format!("{job} {tick}"));
        cron.env_remove("REDFENCE_NODES").env(self.variable, &self.url);
        let mail = fs::File::options().create(true).append(true).open(self.deployment.bin.path().join(tick));
        // The default timeouts, as on a user's machine.
        cron.env("REDFENCE_CONFIG", "/dev/null").stderr(mail.expect("a file"));
        KillOnDrop::spawn(&mut cron).expect("the job starts")
    }

    fn runs(&self, tick: &str) -> usize {
        self.deployment.backups().iter().filter(|(_, name)| name == tick).count()
    }

    fn run_ticks_during(&mut self, what: &str, fault: impl FnOnce() + Send) {
        let names: Vec<_> = (0..TICKS).map(|tick| format!("tick-{}", self.ticks + tick)).collect();
        let mut starts = Vec::new();
        for tick in 0..TICKS {
            let mut skew = || Duration::from_millis(self.rng.u32(..MAX_START_DELAY_MS).into());
            starts.extend((0..MACHINES).map(|_| (PERIOD * tick + skew(), tick as usize)));
        }
        starts.sort_unstable();
        let mut machines: Vec<Vec<KillOnDrop>> = names.iter().map(|_| Vec::new()).collect();
        let stopwatch = Stopwatch::start();
        thread::scope(|scope| {
            scope.spawn(move || {
                thread::sleep(PERIOD * 4);
                fault();
            });
            for (at, tick) in starts {
                thread::sleep(at.saturating_sub(stopwatch.elapsed()));
                machines[tick].push(self.start(&names[tick]));
            }
        });
        for (name, machines) in names.iter().zip(&mut machines) {
            let mail = || fs::read_to_string(self.deployment.bin.path().join(name)).unwrap_or_default();
            // The process that has run the job remains for the minimum hold. The others exit.
            wait_until(OUTAGE_DEADLINE, || {
                machines.retain_mut(|machine| {
                    let status = machine.child().try_wait().expect("a status");
                    assert!(status.is_none_or(|status| status.success()), "{what}, {name}: {}", mail());
                    status.is_none()
                });
                machines.len() <= self.runs(name)
            });
            assert_eq!(self.runs(name), 1, "{what}, {name}: {}", mail());
        }
        self.ticks += TICKS;
        println!("{what}: {TICKS} ticks ran once, within {:.0?}", stopwatch.elapsed());
    }
}

#[live(within = LONG_TEST_TIMEOUT, name = "ticks::the_job_runs_once_in_each_tick_on_sentinel")]
#[ignore = "long"]
fn the_job_runs_once_in_each_tick_on_sentinel() {
    let group = SentinelGroup::start(2, 3);
    let mut fleet = Fleet::new("REDFENCE_NODES", group.url());
    for _ in 0..2 {
        fleet.run_ticks_during("SENTINEL FAILOVER", || _ = group.fail_over());
    }
    fleet.run_ticks_during("a crash under Sentinel", || _ = group.crash());
    assert_eq!(fleet.ticks, 60);
}

#[live(within = LONG_TEST_TIMEOUT, name = "ticks::the_job_runs_once_in_each_tick_on_a_cluster")]
#[ignore = "long"]
fn the_job_runs_once_in_each_tick_on_a_cluster() {
    let cluster = RedisCluster::start(&Options::new());
    let mut fleet = Fleet::new("REDFENCE_NODES", cluster.url());
    for _ in 0..2 {
        fleet.run_ticks_during("CLUSTER FAILOVER", || cluster.fail_over());
    }
    fleet.run_ticks_during("a crash in a cluster", || cluster.crash());
    assert_eq!(fleet.ticks, 60);
}

#[live(
    needs = require_postgres,
    within = LONG_TEST_TIMEOUT,
    name = "ticks::the_job_runs_once_in_each_tick_on_postgres"
)]
#[ignore = "long"]
fn the_job_runs_once_in_each_tick_on_postgres() {
    let server = PostgresServer::start();
    let mut fleet = Fleet::new("REDFENCE_BACKEND", PostgresServer::url_at(server.addr(), "postgres"));
    for (clean, seconds) in [(true, 0), (false, 0), (true, 3), (false, 8)] {
        fleet.run_ticks_during(&format!("PostgreSQL away for {seconds} s, clean shutdown: {clean}"), || {
            if clean {
                server.shutdown()
            } else {
                server.stop()
            }
            thread::sleep(Duration::from_secs(seconds));
            server.crash_and_restart();
        });
    }
    assert_eq!(fleet.ticks, 80);
}
