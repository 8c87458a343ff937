//! Holder labels: builds this process's label, and formats those of holders and waiters.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

#[cfg(unix)]
use redfence::DistributedLock;
use redfence::lock::{Label, Overview};
use serde::Serialize;

use crate::output;

/// The parsed label of a lock or a break. All fields are `None` if there is no label.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize)]
pub(crate) struct Holder {
    holder: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<String>,
    /// By the holder's clock, in milliseconds since 1970.
    since_unix_ms: Option<u64>,
}

impl Holder {
    pub(crate) fn of(label: Option<&Label>) -> Self {
        let since = |label: &Label| label.since.duration_since(UNIX_EPOCH).ok().map(output::millis);
        let (agent, holder) = label.map(|label| Label::split(&label.text)).unzip();
        Self {
            holder: holder.map(str::to_owned),
            agent: agent.flatten().map(str::to_owned),
            since_unix_ms: label.and_then(since),
        }
    }

    /// Returns the holder and the start time as printable text.
    pub(crate) fn display_parts(&self, now: SystemTime) -> (String, String) {
        let agent = self.agent.as_ref().map(|agent| format!("{agent}: ")).unwrap_or_default();
        let holder = output::escaped(&(agent + self.holder.as_deref().unwrap_or("-")));
        let since =
            self.since_unix_ms.map(|since| format_with_age(UNIX_EPOCH + Duration::from_millis(since), now));
        (holder, since.unwrap_or_else(|| "-".to_owned()))
    }
}

/// Who holds the lock and since when, if it is held and has a label.
#[cfg(unix)]
pub(crate) async fn describe_holder(locks: &DistributedLock, lock_name: &str) -> Option<String> {
    let lock = Overview::of(&locks.inspect(lock_name).await.ok()?, locks.quorum());
    if lock.state != redfence::lock::LockState::Held {
        return None;
    }
    let label = lock.label?;
    let (holder, since) = Holder::of(Some(&label)).display_parts(crate::clock::wall());
    Some(format!("{holder}, since {since}"))
}

/// Who waits for a lock, and since when.
#[derive(Debug, Serialize)]
pub(crate) struct Waiter {
    label: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    agent: Option<String>,
    since_unix_ms: Option<u64>,
}

impl Waiter {
    pub(crate) fn of(label: Option<&Label>) -> Self {
        let Holder { holder, agent, since_unix_ms } = Holder::of(label);
        Self { label: holder.filter(|text| !text.is_empty()), agent, since_unix_ms }
    }

    pub(crate) fn all(lock: &Overview) -> Vec<Self> {
        lock.waiters.iter().map(|waiter| Self::of(Some(&waiter.label))).collect()
    }
}

pub(crate) fn print_waiters(waiters: &[Waiter], now: SystemTime) {
    for (position, Waiter { label, agent, since_unix_ms }) in (1..).zip(waiters) {
        let (who, since) =
            Holder { holder: label.clone(), agent: agent.clone(), since_unix_ms: *since_unix_ms }
                .display_parts(now);
        output::line(format_args!("waiter {position}: {who}, since {since}"));
    }
}

/// Formats a timestamp, followed by its age.
pub(crate) fn format_with_age(since: SystemTime, now: SystemTime) -> String {
    // `since` comes from another machine's clock, and may be in the future.
    let seconds = now.duration_since(since).unwrap_or_default().as_secs();
    let span = humantime::format_duration(Duration::from_secs(seconds));
    format!("{} ({span} ago)", humantime::format_rfc3339_seconds(since))
}

/// The default label: this process's user, host and PID, followed by `purpose`.
pub(crate) fn process_label(purpose: &str) -> String {
    let user = ["USER", "LOGNAME"].into_iter().find_map(|name| std::env::var(name).ok());
    let user = user.filter(|user| !user.is_empty()).map(|user| format!("{user}@")).unwrap_or_default();
    let purpose = if purpose.is_empty() { String::new() } else { format!(": {purpose}") };
    format!("{user}{}, pid {}{purpose}", host(), std::process::id())
}

#[cfg(unix)]
fn host() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
fn host() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_else(|_| "unknown host".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timestamp_is_shown_with_its_age() {
        let since = UNIX_EPOCH + Duration::from_secs(1_700_000_000);
        assert_eq!(
            format_with_age(since, since + Duration::from_millis(61_900)),
            "2023-11-14T22:13:20Z (1m 1s ago)"
        );
        // A clock that is behind that of the holder.
        assert_eq!(format_with_age(since, since - Duration::from_secs(5)), "2023-11-14T22:13:20Z (0s ago)");
    }

    #[test]
    fn the_default_label_has_the_pid_and_the_purpose() {
        let label = process_label("backup --full");
        assert!(label.ends_with(&format!(", pid {}: backup --full", std::process::id())), "{label}");
    }
}
