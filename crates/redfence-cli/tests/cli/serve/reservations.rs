//! How long a key stays reserved, and how long a write waits for it.

use super::daemon::Daemon;

fn reserve(daemon: &Daemon, key: &str, lease: &str) {
    daemon
        .read(key, &[("redfence-lease", lease), ("redfence-reserve", "true")])
        .expect_problem(404, "missing");
}

/// Tries to create the key without waiting.
fn is_reserved(daemon: &Daemon, key: &str) -> bool {
    let response = daemon.put(key, &[("if-match", "0"), ("redfence-wait-ms", "0")], b"x");
    if response.status == 200 {
        return false;
    }
    assert_eq!(response.expect_problem(412, "conflict")["reason"], "reserved");
    true
}

#[test]
fn a_release_ends_the_reservations_of_its_lease_only() {
    let daemon = Daemon::start(&[]);
    // The first tokens of two locks are equal.
    let (ours, theirs) = (daemon.lease("ours", 120_000), daemon.lease("theirs", 120_000));
    for (key, lease) in [("a", &ours), ("b", &ours), ("c", &theirs)] {
        reserve(&daemon, key, lease);
        assert!(is_reserved(&daemon, key));
    }
    daemon.release(&ours);
    assert_eq!(["a", "b", "c"].map(|key| is_reserved(&daemon, key)), [false, false, true]);
}

#[test]
#[cfg(feature = "mcp")]
fn a_release_through_mcp_ends_its_reservation() {
    use serde_json::json;

    let daemon = Daemon::start(&[]);
    let session = super::mcp::Session::open(&daemon, "Bearer unused");
    let lock = session.acquire("k")["lock_id"].take();
    session.tool("memory_read", &json!({ "key": "k", "lock_id": lock, "reserve": true }));
    assert!(is_reserved(&daemon, "k"));
    session.tool("lock_release", &json!({ "lock_id": lock }));
    assert!(!is_reserved(&daemon, "k"));
}

#[test]
fn a_shutdown_ends_all_reservations() {
    let folder = tempfile::tempdir().unwrap();
    let store = format!("sqlite:{}", folder.path().join("memory").display());
    let (staying, leaving) = (Daemon::start(&["--store", &store]), Daemon::start(&["--store", &store]));
    reserve(&leaving, "k", &leaving.lease("k", 120_000));
    assert!(is_reserved(&staying, "k"));
    assert_eq!(leaving.stop(), Some(0));
    assert!(!is_reserved(&staying, "k"));
}

#[test]
fn a_changed_value_is_not_reported_as_reserved() {
    let daemon = Daemon::start(&[]);
    daemon.put("k", &[], b"x").expect(200);
    assert!(daemon.put("k", &[("if-match", "0")], b"y").expect_problem(412, "conflict")["reason"].is_null());
}

#[test]
fn a_malformed_wait_is_refused() {
    let daemon = Daemon::start(&[]);
    for wait in ["-1", "0.5", "soon"] {
        daemon.put("k", &[("redfence-wait-ms", wait)], b"x").expect_problem(422, "invalid");
    }
}
