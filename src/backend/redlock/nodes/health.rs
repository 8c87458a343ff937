//! What one node's handshakes and `INFO` replies have shown over time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::backend::redlock::wire::handshake::HandshakeReply;
use crate::lease::Cause;
use crate::lease::risk::{RedisSettings, Risk};
use crate::proto::{Drift, Timestamp};

/// How often a node that is in use is checked.
const INTERVAL: Duration = Duration::from_secs(30);

/// How old the time in `INFO` can be, in seconds: servers cache it.
const CACHED_TIME: f64 = 0.1;

#[derive(Default)]
pub(super) struct Health {
    /// Commands that are not sent again, because Redis logs every denial.
    pub(super) denied: BTreeSet<&'static str>,
    pub(super) trusts_restarts: bool,
    /// The rules that have been logged.
    pub(super) warned: BTreeSet<&'static str>,
    /// When the latest check began; `None` if one is due.
    pub(super) checked: Option<Timestamp>,
    /// The incarnation and the cluster ID in the latest handshake.
    identity: (Option<String>, Option<u64>),
    sample: Option<Sample>,
    /// When each event that can remove keys was last noticed.
    events: BTreeMap<Cause, Timestamp>,
}

/// One reply to `INFO`.
struct Sample {
    run_id: Option<String>,
    evicted: Option<u64>,
    /// The server's clock, in microseconds.
    time: Option<u64>,
    sent: Timestamp,
    answered: Timestamp,
}

impl Health {
    pub(super) fn note_handshake(
        &mut self,
        HandshakeReply { incarnation, probe, .. }: &HandshakeReply,
        now: Timestamp,
    ) {
        let terms = probe.record.terms;
        let before =
            std::mem::replace(&mut self.identity, (incarnation.clone(), terms.map(|terms| terms.cluster)));
        if before.1.is_some() && before != self.identity {
            self.events.insert(Cause::DataLost, now);
            self.checked = None;
        }
        self.trusts_restarts = terms.is_some_and(|terms| terms.trusts_restarts);
    }

    /// Returns whether a check is due, and counts it as begun.
    pub(super) fn begin_check(&mut self, now: Timestamp) -> bool {
        let is_due = self.checked.is_none_or(|then| now.since(then) >= INTERVAL);
        if is_due {
            self.checked = Some(now);
        }
        is_due
    }

    /// Compares a reply to `INFO` with the previous one. Returns a risk if the clock has exceeded `drift`.
    pub(super) fn note_info(
        &mut self,
        settings: &RedisSettings,
        (sent, answered): (Timestamp, Timestamp),
        drift: Drift,
    ) -> Option<Risk> {
        let evicted = settings.number("evicted_keys");
        let time = settings.number("server_time_usec");
        let run_id = settings.field("run_id").map(str::to_owned);
        let old = self.sample.replace(Sample { run_id, evicted, time, sent, answered })?;
        if old.run_id.as_deref() != settings.field("run_id") {
            self.events.insert(Cause::DataLost, answered);
            return None;
        }
        if evicted > old.evicted {
            self.events.insert(Cause::Evicted, answered);
        }
        // The server read its clock at some moment of each round trip.
        let min_elapsed = sent.since(old.answered).as_secs_f64();
        let max_elapsed = answered.since(old.sent).as_secs_f64();
        if min_elapsed == 0.0 {
            return None;
        }
        let ours = min_elapsed.midpoint(max_elapsed);
        let theirs = (time? as f64 - old.time? as f64) / 1e6;
        let faster = theirs / ours - 1.0;
        let error = (max_elapsed - ours + CACHED_TIME) / ours;
        if faster.abs() - error < f64::from(drift.rate_ppm) / 1e6 {
            return None;
        }
        if faster > 0.0 {
            self.events.insert(Cause::ClockAhead, answered);
        }
        Risk::of_clock(faster, error)
    }

    /// The most conclusive event that was noticed at most `window` before `lost`, or later.
    pub(super) fn cause(&self, lost: Timestamp, window: Duration) -> Option<Cause> {
        self.events.iter().find(|(_, at)| lost.since(**at) <= window).map(|(cause, _)| *cause)
    }
}
