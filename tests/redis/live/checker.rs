//! Checks for live tests: overlapping holds, remaining TTLs, request counts and panics in the library.

use std::collections::BTreeSet;
use std::panic::PanicHookInfo;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, Once};
use std::time::Duration;

use redfence::LockGuard;
use redfence::lock::error::AcquireError;
use redfence::lock::report::NodeAnswer;
use redfence_proto::redlock::invariants::{Acquisition, History, judge};
use redfence_proto::{FencingToken, Owner, Timestamp};

use crate::live::support::{Cluster, Proxy, Seen, Stopwatch};

/// The intervals in which clients considered the lock theirs, measured on one clock.
#[derive(Debug)]
pub(crate) struct HoldHistory {
    stopwatch: Stopwatch,
    ended: Mutex<Vec<Hold>>,
}

#[derive(Clone, Copy, Debug)]
struct Hold {
    client: usize,
    token: FencingToken,
    from: Duration,
    until: Duration,
}

/// A hold that has not ended yet.
pub(crate) struct OpenHold {
    hold: Hold,
}

impl HoldHistory {
    pub(crate) fn new() -> Self {
        Self { stopwatch: Stopwatch::start(), ended: Mutex::default() }
    }

    /// Call this right after the client has acquired the lock.
    pub(crate) fn begin(&self, client: usize, guard: &LockGuard) -> OpenHold {
        let from = self.stopwatch.elapsed();
        let token = guard.token().expect("fenced");
        OpenHold { hold: Hold { client, token, from, until: from + guard.remaining() } }
    }

    /// Call this before the release. If the lease has expired already, the hold ends at its expiry.
    pub(crate) fn end(&self, OpenHold { mut hold }: OpenHold) {
        hold.until = hold.until.min(self.stopwatch.elapsed());
        self.ended.lock().expect("no panic").push(hold);
    }

    pub(crate) fn count(&self) -> usize {
        self.ended.lock().expect("no panic").iter().filter(|hold| hold.from < hold.until).count()
    }

    /// Checks the model's invariants: no two holds overlap, and their tokens increase. Returns the number of
    /// holds.
    pub(crate) fn check(self) -> usize {
        let mut holds = self.ended.into_inner().expect("no panic");
        let tokens: BTreeSet<_> = holds.iter().map(|hold| hold.token.get()).collect();
        assert_eq!(tokens.len(), holds.len(), "a token is repeated in {holds:?}");
        // If a lease expired before its holder ran, `from` says nothing about the order of tokens.
        holds.retain(|hold| hold.from < hold.until);
        let timestamp = |time: Duration| Timestamp::from_micros(time.as_micros() as u64);
        let acquisition = |hold: &Hold| Acquisition {
            owner: Owner::from_bits(hold.client as u128),
            begun: timestamp(hold.from),
            won: timestamp(hold.from),
            token: Some(hold.token),
            until: timestamp(hold.until),
        };
        let history = History { acquisitions: holds.iter().map(acquisition).collect(), writes: Vec::new() };
        let violations = judge(&history);
        assert!(violations.is_empty(), "{violations:?} in {holds:?}");
        holds.len()
    }
}

/// Bounds the remaining TTL of a key that was given `ttl` at some time after the stopwatch started.
#[derive(Clone, Copy)]
pub(crate) struct TtlBounds {
    stopwatch: Stopwatch,
    ttl: Duration,
}

impl TtlBounds {
    /// Call this just before the request that sets `ttl`.
    pub(crate) fn start(ttl: Duration) -> Self {
        Self { stopwatch: Stopwatch::start(), ttl }
    }

    /// Whether the TTL is over, give or take a clock tick.
    pub(crate) fn has_expired(self) -> bool {
        self.stopwatch.elapsed() + Duration::from_millis(2) >= self.ttl
    }

    /// Checks that the key's remaining TTL is between `ttl` minus the elapsed time and `ttl`, on every node
    /// that has the key. Returns the number of those nodes.
    #[track_caller]
    pub(crate) fn check(self, nodes: &Cluster, key: &str) -> usize {
        let remaining_ms: Vec<_> =
            nodes.pttl(key).into_iter().flatten().filter(|&remaining_ms| remaining_ms != -2).collect();
        let passed = self.stopwatch.elapsed() + Duration::from_millis(2);
        let max_ms = i64::try_from(self.ttl.as_millis()).expect("a TTL");
        let min_ms = i64::try_from(self.ttl.saturating_sub(passed).as_millis()).expect("a TTL");
        let in_bounds = remaining_ms.iter().all(|remaining_ms| (min_ms..=max_ms).contains(remaining_ms));
        assert!(in_bounds, "keys live for {remaining_ms:?} ms, and should for {min_ms} to {max_ms}");
        remaining_ms.len()
    }
}

/// Counts the nodes whose lock key holds this guard's owner value.
pub(crate) fn nodes_holding(nodes: &Cluster, guard: &LockGuard) -> usize {
    nodes.count_with(guard.resource(), &guard.owner().to_string())
}

/// Counts the grant requests that this proxy received.
pub(crate) fn count_grants(proxy: &Proxy) -> usize {
    count_script_calls(
        proxy,
        |args| matches!(args, [_, "2", _, _, _owner, _ttl, slot, _hint, ..] if slot.starts_with('n')),
    )
}

/// Counts the extensions that this proxy received.
pub(crate) fn count_extensions(proxy: &Proxy) -> usize {
    count_script_calls(
        proxy,
        |args| matches!(args, [_, "1", _, _owner, ttl] | [_, "2", _, _, _owner, ttl] if ttl.parse::<u64>().is_ok()),
    )
}

/// Counts the releases, with or without a tombstone, that this proxy received.
pub(crate) fn count_releases(proxy: &Proxy) -> usize {
    count_script_calls(proxy, |args| matches!(args, [_, "1", _, _, _, _] | [.., "released", _]))
}

/// Counts the script calls whose keys and arguments match.
fn count_script_calls(proxy: &Proxy, is_match: impl Fn(&[&str]) -> bool) -> usize {
    let is_call = |command: &Seen| {
        let arguments: Vec<_> = command.arguments.iter().map(String::as_str).collect();
        command.name == "EVALSHA" && is_match(&arguments)
    };
    proxy.seen().iter().filter(|command| is_call(command)).count()
}

/// The indices of the nodes whose reply in the error's report matches.
pub(crate) fn nodes_replying(error: &AcquireError, is_match: impl Fn(&NodeAnswer) -> bool) -> Vec<usize> {
    let report = error.report().expect("nodes were asked");
    report
        .iter()
        .filter(|node_report| is_match(&node_report.answer))
        .map(|node_report| node_report.node.index())
        .collect()
}

/// Counts the panics in library code on any thread since the first call. A panic in a background task would
/// otherwise go unnoticed.
pub(crate) fn library_panics() -> usize {
    static PANICS: AtomicUsize = AtomicUsize::new(0);
    static HOOKED: Once = Once::new();
    HOOKED.call_once(|| {
        let previous_hook = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic: &PanicHookInfo<'_>| {
            let in_library = panic.location().is_some_and(|location| location.file().starts_with("src/"));
            PANICS.fetch_add(usize::from(in_library), Ordering::Relaxed);
            previous_hook(panic);
        }));
    });
    PANICS.load(Ordering::Relaxed)
}
