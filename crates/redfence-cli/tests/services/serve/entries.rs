//! Reservations in a Redis store.

use super::Daemon;
use crate::support::{Cluster, DEADLINE, live, wait_until};

#[live]
fn renewing_a_reservation_does_not_hide_the_write_of_another_lock() {
    let store = Cluster::start(1);
    let daemon = Daemon::start(&["--store", &store[0].url()]);
    // The first tokens of two locks are equal.
    let (ours, theirs) = (daemon.lease("k", 120_000), daemon.lease("other", 120_000));
    let (ours, theirs) = (("redfence-lease", ours.as_str()), ("redfence-lease", theirs.as_str()));
    daemon.put("k", &[theirs], b"first").expect(200);
    assert_eq!(daemon.read("k", &[ours, ("redfence-reserve", "true")]).expect(200).bytes, b"first");
    let scripts = || store[0].calls("evalsha") + store[0].calls("eval");
    let before = scripts();
    daemon.put("k", &[theirs], b"second").expect(200);
    // Wait for three script calls: that write, the renewal that detects it, and the end of the reservation.
    wait_until(DEADLINE, || scripts() >= before + 3);
    daemon.put("k", &[ours], b"computed from first").expect_problem(409, "fenced");
    assert_eq!(daemon.read("k", &[]).expect(200).bytes, b"second");
}
