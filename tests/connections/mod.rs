//! The connection policy of `docs/connections.md`: every case on every back end and store.

mod cases;
mod client;
mod deployment;
mod resolver;
mod zookeeper;

use futures_util::future::{FutureExt, LocalBoxFuture};
use redfence_testing::{Live, require_etcd, require_postgres, require_redis, require_zookeeper};

use self::deployment::BackendKind::{
    self, Cluster, Etcd, Postgres, PostgresStore, Redis, RedisStore, Sentinel, ZooKeeper,
};

type Requirement = fn() -> Result<(), String>;

const BACKENDS: [(BackendKind, &str, Requirement); 8] = [
    (Redis, "redis", require_redis),
    (Sentinel, "sentinel", require_redis),
    (Cluster, "cluster", require_redis),
    (Postgres, "postgres", require_postgres),
    (Etcd, "etcd", require_etcd),
    (ZooKeeper, "zookeeper", require_zookeeper),
    (RedisStore, "redis_store", require_redis),
    (PostgresStore, "postgres_store", require_postgres),
];

struct Case {
    name: &'static str,
    case: fn(BackendKind) -> LocalBoxFuture<'static, ()>,
    /// The back ends on which `scripts/test` runs the case. The others are left to `scripts/test long`.
    quick_backends: &'static [BackendKind],
    /// Why the case does not apply to a back end, if so.
    skip_reason: fn(BackendKind) -> Option<&'static str>,
}

macro_rules! case {
    ($case:ident, $quick_backends:expr $(, $kinds:pat => $why:literal)*) => {
        Case {
            name: stringify!($case),
            case: |kind| cases::$case(kind).boxed_local(),
            quick_backends: &$quick_backends,
            skip_reason: |kind| match kind {
                $($kinds => Some($why),)*
                _ => None,
            },
        }
    };
}

pub(crate) fn tests() -> Vec<Live> {
    let all_cases = [
        case!(a_slow_lookup_is_reported_and_waited_for, [Redis, Etcd]),
        case!(a_lookup_that_hangs_is_replaced, [],
            RedisStore | PostgresStore => "a store that fails to open keeps no lookup"),
        case!(one_slow_lookup_does_not_prevent_a_bootstrap, []),
        case!(a_reconnection_outlasts_an_outage_of_the_name_service, [Redis],
            ZooKeeper => "its client library looks names up itself"),
        case!(a_runtime_that_is_blocked_while_connecting_does_not_stop_another, [Postgres]),
        case!(a_slow_handshake_is_reported_and_waited_for, [Postgres],
            ZooKeeper => "this back end has no TLS"),
        case!(a_slow_provider_is_reported_and_waited_for, [RedisStore],
            ZooKeeper => "this back end has no login"),
        case!(a_release_that_is_cancelled_while_connecting_continues, [Redis],
            Postgres | Etcd | ZooKeeper => "a release by owner ends with its caller",
            RedisStore | PostgresStore => "a store has no leases"),
        case!(a_client_leaves_a_wrong_deployment_when_its_host_name_is_corrected, [Redis]),
        case!(a_client_leaves_a_wrong_node_when_its_host_name_is_corrected, [],
            Sentinel | Cluster | Etcd | ZooKeeper => "any member answers for all",
            Postgres | RedisStore | PostgresStore => "there is only one primary"),
        case!(a_node_keeps_its_seat_when_its_host_name_moves_to_a_wrong_server, [],
            Sentinel | Cluster | Postgres | Etcd | ZooKeeper | RedisStore | PostgresStore => "there is no quorum of seats"),
        case!(a_connection_that_was_closed_during_a_freeze_fails_no_call, [Etcd, RedisStore]),
        case!(an_idle_connection_that_is_reset_on_use_fails_no_call, [Postgres, PostgresStore]),
        case!(an_idle_connection_that_is_silent_fails_no_call, [Redis, Sentinel, RedisStore]),
        case!(a_silent_member_ends_no_lease_and_fails_no_call, []),
        case!(a_rolling_restart_ends_no_lease, []),
        case!(a_blocked_runtime_does_not_stop_another, [Redis, ZooKeeper, PostgresStore]),
    ];
    let tests_of = |Case { name, case, quick_backends, skip_reason }| {
        BACKENDS.into_iter().filter(move |(kind, ..)| skip_reason(*kind).is_none()).map(
            move |(kind, backend, requirement)| {
                let test = Live::current_thread(&format!("{name}::{backend}"), move || case(kind))
                    .needing(requirement);
                if quick_backends.contains(&kind) { test } else { test.long() }
            },
        )
    };
    all_cases.into_iter().flat_map(tests_of).chain(zookeeper::tests()).collect()
}
