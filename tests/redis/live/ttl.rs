//! The TTL of lock keys: units, extreme values and wrong clocks (field reports, section B). Rules R2, R4 of
//! `proto/safety.md`.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use redfence::lock::clock::{Clock, SystemClock};
use redfence::lock::error::{AcquireError, ConfigError, ExtendError};
use redfence::lock::report::NodeAnswer;
use redfence::lock::{LostReason, ReleaseOutcome, RunError};
use redfence_proto::Timestamp;

use crate::live::checker::{TtlBounds, library_panics, nodes_holding};
use crate::live::child;
use crate::live::setup::{
    LONG_TTL, NAME, builder, diskless, locks, ms, print_measurement, wait_for_key_expiry, warm_up,
};
use crate::live::support::{
    Cluster, DEADLINE, Deadline, Options, RedisServer, SHORT_DEADLINE, Stopwatch, eventually,
    eventually_async, live, require_own_clock, soak,
};

#[live(multi_thread)]
async fn b18_tiny_ttls_are_refused_or_leave_less_validity_than_ttl() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    let panics = library_panics();
    for millis in [0, 1, 2] {
        let error =
            client.lock(NAME).ttl(ms(millis)).try_acquire().await.expect_err("no validity can be left");
        let is_config_error =
            matches!(error, AcquireError::Config(ConfigError::Ttl(_) | ConfigError::NoValidity { .. }));
        assert!(is_config_error && error.to_string().contains(&format!("{:?}", ms(millis))), "{error}");
    }
    let mut held = 0;
    for (i, millis) in [3, 10, 50].into_iter().flat_map(|millis| [millis; 20]).enumerate() {
        let (name, ttl) = (format!("{NAME}/{i}"), ms(millis));
        match client.lock(&name).ttl(ttl).try_acquire().await {
            Ok(guard) => {
                held += 1;
                assert!(guard.remaining() < ttl, "{guard:?}");
                let extended = guard.extend(ms(1)).await;
                assert_matches!(extended, Ok(_) | Err(ExtendError::Lost(_)));
            }
            Err(error) => assert_matches!(error, AcquireError::ValidityExhausted { .. }),
        }
    }
    print_measurement("B18", "locks held of 60 with TTLs of 3, 10 and 50 ms", held);
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    for invalid_ttl in [Duration::ZERO, Duration::from_micros(1_500), Duration::MAX] {
        let refused = guard.extend(invalid_ttl).await;
        assert_eq!(refused, Err(ExtendError::Config(ConfigError::Ttl(invalid_ttl))));
    }
    assert!(guard.is_held());
    assert_eq!(library_panics(), panics);
}

#[live(multi_thread)]
async fn b19_auto_extension_works_with_a_small_ttl_and_refuses_a_tiny_one() {
    let nodes = diskless(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    let panics = library_panics();
    let refused = client.lock(NAME).ttl(ms(2)).run(|_| async {}).await;
    assert_matches!(refused, Err(RunError::Acquire(AcquireError::Config(_))));
    // With the smallest valid TTLs, a run succeeds, loses its lease or is too slow. It never panics.
    for millis in [3, 4, 10] {
        let tiny =
            client.lock(format!("{NAME}/{millis}")).ttl(ms(millis)).max_attempts(1).run(|_| async {}).await;
        let too_slow = matches!(tiny, Err(RunError::Acquire(AcquireError::ValidityExhausted { .. })));
        assert!(tiny.is_ok() || too_slow || matches!(tiny, Err(RunError::Lost { .. })), "{tiny:?}");
    }
    // A busy machine may fail to extend a 400 ms lease in one run, but not in every run.
    let work_time = soak(ms(1_500), ms(3_000));
    let (deadline, mut losses) = (Deadline::after(DEADLINE), 0);
    while let Err(error) = client.lock(NAME).ttl(ms(400)).run(|_| tokio::time::sleep(work_time)).await {
        let expired = matches!(error, RunError::Lost { reason: LostReason::Expired, .. });
        assert!(expired || error.report().is_some(), "{error}");
        losses += 1;
        deadline.check("the lock is never kept");
    }
    print_measurement("B19", "losses before a lock of 400ms was kept", losses);
    assert_eq!(library_panics(), panics);
}

#[live(multi_thread)]
async fn b20_a_ttl_is_not_rounded_to_whole_seconds() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    for millis in [500, 1_500, 999, 2_001] {
        // Retry, because on a busy machine the keys can expire before they are read.
        let mut keys_seen = 0;
        for _ in 0..20 {
            let ttl_bounds = TtlBounds::start(ms(millis));
            let Ok(guard) =
                client.lock(NAME).auto_extend(false).ttl(ms(millis)).timeout(SHORT_DEADLINE).acquire().await
            else {
                continue;
            };
            keys_seen = ttl_bounds.check(&nodes, NAME);
            guard.release().await;
            assert!(client.drain(SHORT_DEADLINE).await);
            wait_for_key_expiry(&client, &nodes).await;
            if keys_seen >= 2 {
                break;
            }
        }
        assert!(keys_seen >= 2, "a key of {millis} ms was never seen at two nodes");
    }
}

#[live]
async fn b21_a_ttl_is_kept_to_the_millisecond_or_refused() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    for ttl in [ms(20_001), Duration::from_secs(1_000), ms(1_000_000_007), Duration::from_secs_f64(15.5)] {
        let ttl_bounds = TtlBounds::start(ttl);
        let guard = client.lock(NAME).ttl(ttl).acquire().await.expect("the lock is free");
        eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
        assert_eq!(ttl_bounds.check(&nodes, NAME), 3);
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
        assert!(client.drain(SHORT_DEADLINE).await);
    }
    for ttl in
        [Duration::from_micros(1_500), Duration::from_nanos(1_500_000_001), Duration::from_secs(30 * 86_400)]
    {
        let error = client.lock(NAME).ttl(ttl).try_acquire().await.expect_err("it cannot be kept exactly");
        assert_eq!(error, AcquireError::Config(ConfigError::Ttl(ttl)));
        assert!(builder(nodes.urls()).ttl(ttl).build().is_err());
    }
    assert!(!nodes.exists_anywhere(NAME));
}

#[live]
fn b23_a_client_killed_at_any_moment_leaves_no_key_without_ttl() {
    let nodes = Cluster::start(3);
    let (deadline, mut keys_seen, mut kills) = (Deadline::after(DEADLINE), 0, 0);
    while kills < soak(12, 500) || (keys_seen == 0 && !deadline.has_passed()) {
        kills += 1;
        let mut child = child::locker(&nodes.urls());
        // Every other child is killed after its first grant. The rest may not even have connected.
        if kills % 2 == 1 {
            assert_eq!(child.next_line(), "locks");
        }
        std::thread::sleep(ms(fastrand::u64(0..300)));
        drop(child);
        for (key, remaining_ms) in lock_keys(&nodes) {
            keys_seen += 1;
            assert!(remaining_ms != -1, "{key} has no TTL");
        }
    }
    print_measurement("B23", "keys left by killed clients, all with a TTL", keys_seen);
    assert!(keys_seen > 0, "no client was ever killed while it held a lock");
}

/// The lock keys of all nodes, with their remaining TTLs.
fn lock_keys(nodes: &Cluster) -> Vec<(String, i64)> {
    let keys_of = |node: &RedisServer| {
        let keys = node.keys("*").into_iter().filter(|key| !key.starts_with("redfence:"));
        keys.map(|key| (key.clone(), node.pttl(&key))).collect::<Vec<_>>()
    };
    nodes.each(keys_of).into_iter().flatten().flatten().collect()
}

#[live(multi_thread, needs = require_own_clock)]
async fn b24_the_lock_tolerates_a_node_whose_clock_is_or_steps_an_hour_ahead() {
    const HOUR: i64 = 3_600_000;
    let nodes = Cluster::with(3, &Options::new().own_clock());
    nodes[2].shift_clock(HOUR);
    let ahead = server_seconds(&nodes[2]) - server_seconds(&nodes[0]);
    assert!((3_590..3_700).contains(&ahead), "the clock is ahead by {ahead} s");
    let (client, rival) = (locks(&nodes), locks(&nodes));
    warm_up(&client).await;

    // A constant clock offset has no effect, because TTLs are relative.
    let ttl_bounds = TtlBounds::start(LONG_TTL);
    let guard = client.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the lock is free");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    assert_eq!(ttl_bounds.check(&nodes, NAME), 3);

    // A clock step expires all keys on that node. The other two keep the lock, and suffice for an extension.
    nodes[2].shift_clock(HOUR * 2);
    eventually(SHORT_DEADLINE, || !nodes[2].exists(NAME)).await;
    let error = rival.try_acquire(NAME).await.expect_err("it is held at two nodes");
    assert_matches!(error, AcquireError::Contended { .. });
    // The third node granted the rival's attempt. Until it is released, that key blocks the restoration.
    assert!(rival.drain(SHORT_DEADLINE).await);
    assert!(guard.is_held());
    guard.extend(LONG_TTL * 2).await.expect("two of three extend");
    assert!(guard.remaining() > LONG_TTL);
    // The holder restores its key on the third node.
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
}

fn server_seconds(server: &RedisServer) -> i64 {
    server.ask::<(i64, i64)>(&["TIME"]).0
}

/// A wall clock that is wrong, and a monotonic one with another origin.
#[derive(Debug)]
struct OffsetClock {
    real: SystemClock,
    offset_micros: i64,
}

impl Clock for OffsetClock {
    fn now(&self) -> Timestamp {
        self.real.now() + Duration::from_micros(self.offset_micros.unsigned_abs())
    }

    fn unix_micros(&self) -> u64 {
        self.real.unix_micros().saturating_add_signed(self.offset_micros)
    }
}

#[live(multi_thread)]
async fn b25_a_client_with_a_wrong_wall_clock_sets_the_right_ttl() {
    let nodes = Cluster::start(3);
    for offset_micros in [30_000_000, -30_000_000, i64::MIN / 4] {
        let clock = Arc::new(OffsetClock { real: SystemClock::default(), offset_micros });
        let client = builder(nodes.urls()).clock(clock).build().expect("a lock");
        warm_up(&client).await;
        let ttl_bounds = TtlBounds::start(ms(30_000));
        let guard = client
            .lock(NAME)
            .ttl(ms(30_000))
            .timeout(SHORT_DEADLINE)
            .acquire()
            .await
            .expect("the lock is free");
        eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
        assert_eq!(ttl_bounds.check(&nodes, NAME), 3);
        let ttl_bounds = TtlBounds::start(LONG_TTL);
        guard.extend(LONG_TTL).await.expect("all nodes are up");
        eventually(SHORT_DEADLINE, || {
            nodes.pttl(NAME).iter().all(|remaining_ms| *remaining_ms > Some(30_000))
        })
        .await;
        assert_eq!(ttl_bounds.check(&nodes, NAME), 3);
        assert_eq!(guard.release().await.outcome, ReleaseOutcome::Released);
        assert!(client.drain(SHORT_DEADLINE).await);
    }
}

#[live(multi_thread)]
async fn b26_a_ttl_of_a_quarter_of_a_second_is_honoured() {
    let nodes = Cluster::start(3);
    let (client, rival) = (locks(&nodes), locks(&nodes));
    warm_up(&client).await;
    warm_up(&rival).await;
    let ttl = ms(250);
    let stopwatch = Stopwatch::start();
    let (guard, ttl_bounds) = eventually_async(SHORT_DEADLINE, async || {
        let ttl_bounds = TtlBounds::start(ttl);
        client.lock(NAME).auto_extend(false).ttl(ttl).try_acquire().await.map(|guard| (guard, ttl_bounds))
    })
    .await;
    assert!(guard.remaining() < ttl);
    let next = rival.acquire_timeout(NAME, SHORT_DEADLINE).await.expect("the keys end with their TTL");
    let elapsed = stopwatch.elapsed();
    assert!(ttl_bounds.has_expired() && guard.lost_reason() == Some(LostReason::Expired), "{elapsed:?}");
    print_measurement("B26", "the next holder of a lock of 250ms comes after", elapsed);
    assert!(next.is_held());
}

#[live]
async fn b26b_acquire_and_extend_read_the_ttl_in_the_same_unit() {
    let nodes = Cluster::start(3);
    let client = locks(&nodes);
    warm_up(&client).await;
    let guard =
        client.lock(NAME).auto_extend(false).ttl(ms(20_000)).acquire().await.expect("the lock is free");
    eventually(SHORT_DEADLINE, || nodes_holding(&nodes, &guard) == 3).await;
    let ttl_bounds = TtlBounds::start(ms(30_000));
    guard.extend(ms(30_000)).await.expect("all nodes are up");
    assert!(guard.remaining() < ms(30_000));
    eventually(SHORT_DEADLINE, || nodes.pttl(NAME).iter().all(|remaining_ms| *remaining_ms > Some(20_000)))
        .await;
    assert_eq!(ttl_bounds.check(&nodes, NAME), 3);
    // An extension by owner value, as shell scripts use it, has the same unit.
    let ttl_bounds = TtlBounds::start(ms(40_000));
    let report = client.extend_owner(NAME, guard.owner(), ms(40_000)).await.expect("a name and a TTL");
    assert_eq!(report.count(|reply| *reply == NodeAnswer::Extended), 3, "{report}");
    assert_eq!(ttl_bounds.check(&nodes, NAME), 3);
}
