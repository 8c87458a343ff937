//! The connection policy of `docs/connections.md`: every case on every back end and store.

mod cases;
mod client;
mod deployment;
mod resolver;
mod zookeeper;

use futures_util::future::{FutureExt, LocalBoxFuture};
use redfence_testing::{Live, require_etcd, require_postgres, require_redis, require_zookeeper};

use self::deployment::Kind::{
    self, Cluster, Etcd, Postgres, PostgresStore, Redis, RedisStore, Sentinel, ZooKeeper,
};

type Requirement = fn() -> Result<(), String>;

const COLUMNS: [(Kind, &str, Requirement); 8] = [
    (Redis, "redis", require_redis),
    (Sentinel, "sentinel", require_redis),
    (Cluster, "cluster", require_redis),
    (Postgres, "postgres", require_postgres),
    (Etcd, "etcd", require_etcd),
    (ZooKeeper, "zookeeper", require_zookeeper),
    (RedisStore, "redis_store", require_redis),
    (PostgresStore, "postgres_store", require_postgres),
];

struct Row {
    name: &'static str,
    case: fn(Kind) -> LocalBoxFuture<'static, ()>,
    /// The cells of `scripts/test`. The others are left to `scripts/test long`.
    short: &'static [Kind],
    /// Why a cell does not apply.
    exception: fn(Kind) -> Option<&'static str>,
}

macro_rules! row {
    ($case:ident, $short:expr $(, $kinds:pat => $why:literal)*) => {
        Row {
            name: stringify!($case),
            case: |kind| cases::$case(kind).boxed_local(),
            short: &$short,
            exception: |kind| match kind {
                $($kinds => Some($why),)*
                _ => None,
            },
        }
    };
}

pub(crate) fn tests() -> Vec<Live> {
    let rows = [
        row!(a_slow_lookup_is_named_and_waited_for, [Redis, Etcd]),
        row!(a_lookup_that_hangs_is_replaced, [], RedisStore | PostgresStore => "a store that fails to open keeps no lookup"),
        row!(one_slow_name_does_not_keep_new_nodes_from_starting, []),
        row!(a_reconnection_outlasts_an_outage_of_the_name_service, [Redis], ZooKeeper => "its client library looks names up itself"),
        row!(a_runtime_that_is_blocked_while_connecting_does_not_stop_another, [Postgres]),
        row!(a_slow_handshake_is_named_and_waited_for, [Postgres], ZooKeeper => "this back end has no TLS"),
        row!(a_slow_provider_is_named_and_waited_for, [RedisStore], ZooKeeper => "this back end has no login"),
        row!(a_release_that_is_cancelled_while_connecting_continues, [Redis],
            Postgres | Etcd | ZooKeeper => "a release by owner ends with its caller",
            RedisStore | PostgresStore => "a store has no leases"),
        row!(a_name_that_led_to_another_deployment_is_followed, [Redis]),
        row!(a_name_that_led_to_another_node_is_followed, [],
            Sentinel | Cluster | Etcd | ZooKeeper => "any member answers for all",
            Postgres | RedisStore | PostgresStore => "there is only one primary"),
        row!(a_name_that_moves_to_a_wrong_server_costs_no_seat, [],
            Sentinel | Cluster | Postgres | Etcd | ZooKeeper | RedisStore | PostgresStore => "there is no quorum of seats"),
        row!(a_connection_that_was_closed_during_a_freeze_costs_no_call, [Etcd, RedisStore]),
        row!(an_idle_connection_that_is_reset_on_use_costs_no_call, [Postgres, PostgresStore]),
        row!(an_idle_connection_that_is_silent_costs_no_call, [Redis, Sentinel, RedisStore]),
        row!(a_silent_member_costs_no_lease_and_no_call, []),
        row!(a_rolling_restart_costs_no_lease, []),
        row!(a_blocked_runtime_does_not_stop_another, [Redis, ZooKeeper, PostgresStore]),
    ];
    let cells = |Row { name, case, short, exception }| {
        COLUMNS.into_iter().filter(move |(kind, ..)| exception(*kind).is_none()).map(
            move |(kind, column, needs)| {
                let test =
                    Live::current_thread(&format!("{name}::{column}"), move || case(kind)).needing(needs);
                if short.contains(&kind) { test } else { test.long() }
            },
        )
    };
    rows.into_iter().flat_map(cells).chain(zookeeper::tests()).collect()
}
