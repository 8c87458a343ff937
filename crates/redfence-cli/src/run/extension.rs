//! How often `run` extends its lock.

use std::time::Duration;

use redfence_proto::connection::patience::slow_reply;
use redfence_proto::{Drift, Ttl};

use super::args::RunArgs;
use crate::nodes::Service;

/// The shortest interval that the library accepts.
const MIN_INTERVAL: Duration = Duration::from_millis(1);

/// The extension interval, or `None` for the library's default. The command is signalled `notice` before the lease ends.
pub(super) fn interval(backend: Option<&str>, args: &RunArgs, notice: Duration) -> Option<Duration> {
    // On ZooKeeper, the default already leaves time for an election before the command's grace period.
    if matches!(backend.map(Service::parse), Some(Ok(Service::ZooKeeper(_)))) {
        return None;
    }
    // Here the TTL of the grant covers the minimum hold, which each extension would begin anew.
    if !args.min_hold.is_zero() && (backend.is_some() || args.outage_timeout.is_some()) {
        return None;
    }
    let ttl = Ttl::from_duration(args.ttl)?;
    let validity = args.ttl.saturating_sub(Drift::default().margin(ttl));
    // Leave an extension as much time as a guard has on the slowest nodes that it survives (`R32`).
    let extension_time = validity.min(slow_reply(ttl) * 10) * 2 / 3;
    let interval = validity.saturating_sub(notice + extension_time).max(validity / 12);
    (!notice.is_zero() && (MIN_INTERVAL..validity / 3).contains(&interval)).then_some(interval)
}

#[cfg(test)]
mod tests {
    use clap::{Args, Command, FromArgMatches};

    use super::super::schedule::Schedule;
    use super::*;

    fn seconds(backend: Option<&str>, options: &str) -> Option<u64> {
        let line = format!("run r {options} -- true");
        let matches = RunArgs::augment_args(Command::new("run")).get_matches_from(line.split(' '));
        let args = RunArgs::from_arg_matches(&matches).unwrap();
        let notice = Schedule::new(&args).unwrap().notice();
        interval(backend, &args, notice).map(|length| length.as_secs())
    }

    #[test]
    fn a_lock_on_zookeeper_keeps_the_default_interval() {
        assert_eq!(seconds(Some("zookeeper://a"), "--ttl=30s"), None);
    }

    #[test]
    fn the_grace_period_takes_no_time_from_a_slow_extension() {
        assert_eq!(seconds(None, "--ttl=30s"), Some(2));
        assert_eq!(seconds(Some("etcd://a:1"), "--ttl=30s --on-lost=kill"), Some(7));
        for options in ["--ttl=50s", "--ttl=4ms", "--ttl=30s --on-lost=ignore"] {
            assert_eq!(seconds(None, options), None, "{options}");
        }
    }

    #[test]
    fn a_grant_that_covers_the_minimum_hold_is_not_extended_early() {
        assert_eq!(seconds(Some("etcd://a:1"), "--ttl=30s --min-hold=1h"), None);
        assert_eq!(seconds(None, "--ttl=30s --min-hold=1h"), Some(2));
    }
}
