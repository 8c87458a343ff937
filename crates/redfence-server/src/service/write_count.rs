//! Counts the writes of clients. Their updates are loops of such writes, which the library's metrics do not see.

#[cfg(feature = "serve")]
const CLIENT_WRITES: &str = "redfence_client_writes_total";

// The values of the label `outcome`.
pub(super) const APPLIED: &str = "applied";
pub(super) const CONFLICT: &str = "conflict";
pub(super) const FENCED: &str = "fenced";
/// The write's lease or claim has ended.
pub(crate) const LOST: &str = "lost";

/// Starts each series at 0, so that Prometheus sees its first increase.
#[cfg(feature = "serve")]
pub(crate) fn describe() {
    metrics::describe_counter!(CLIENT_WRITES, "Writes, transactions and task results of clients.");
    for outcome in [APPLIED, CONFLICT, FENCED, LOST] {
        metrics::counter!(CLIENT_WRITES, "outcome" => outcome).increment(0);
    }
}

#[cfg_attr(not(feature = "serve"), allow(unused_variables, reason = "only serve has metrics"))]
pub(crate) fn count(outcome: &'static str) {
    #[cfg(feature = "serve")]
    metrics::counter!(CLIENT_WRITES, "outcome" => outcome).increment(1);
}
