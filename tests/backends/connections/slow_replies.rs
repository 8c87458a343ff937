//! With default settings, holders keep their locks and claims while every reply is slow (`R32`).

use std::time::Duration;

use futures_util::future::{FutureExt, LocalBoxFuture, join_all};
use redfence::DistributedLock;
use redfence::lock::ReleaseOutcome;
use redfence::memory::SharedMemory;
use redfence::memory::recipes::TaskQueue;
use redfence_proto::connection::patience::reply_limit;
use redfence_proto::{Drift, Ttl};
use redfence_testing::{DEADLINE, Proxy, eventually, live};
use tokio::time::{sleep, timeout};

use super::client::{Client, Settings};
use super::deployment::BackendKind::{self, Cluster, Postgres, PostgresStore, Sentinel};
use super::deployment::{Deployment, Topology};

const TTL: Duration = Duration::from_secs(30);
const HOLD: Duration = Duration::from_secs(70);
const BREAKAGE_AT: Duration = Duration::from_secs(28);
const HOLDERS: usize = 20;

/// Keeps one lease for `HOLD`, and ends it. The error describes its loss.
type Holder = LocalBoxFuture<'static, Result<(), String>>;

/// The delays of the table in `docs/connections.md`.
fn delay(kind: BackendKind) -> Duration {
    match kind {
        Sentinel | Cluster | Postgres | PostgresStore => Duration::from_millis(1_200),
        _ => Duration::from_secs(2),
    }
}

#[live(on = [Sentinel, Cluster])]
async fn extensions_find_and_confirm_a_slow_primary_together(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::Smallest);
    Client::connected(&deployment).await;
    let Client::Locks(locks) = default_client(&deployment).await else { unreachable!("not a store") };
    let mut guards = Vec::new();
    for number in 0..HOLDERS {
        let name = format!("guard/{number}");
        guards.push(
            locks
                .lock(&name)
                .auto_extend(false)
                .ttl(TTL * 10)
                .timeout(DEADLINE)
                .acquire()
                .await
                .expect("free"),
        );
    }
    for proxy in deployment.proxies() {
        proxy.delay(Duration::ZERO, Duration::from_millis(700));
        proxy.reset();
    }
    // Extensions that begin at the same moment would be one request.
    let extensions = guards.iter().zip(0..).map(async |(guard, index)| {
        sleep(Duration::from_millis(20) * index).await;
        guard.extend(TTL * 10).await.expect("every server has answered");
    });
    join_all(extensions).await;
}

#[live(on = BackendKind::ALL, within = HOLD * 2)]
#[ignore = "long"]
async fn holders_outlast_slow_replies(kind: BackendKind) {
    hold_while_slow(kind, delay(kind), async |_| {}).await;
}

#[live(on = BackendKind::ALL, within = HOLD * 2)]
#[ignore = "long"]
async fn holders_outlast_slow_replies_and_a_reset(kind: BackendKind) {
    hold_while_slow(kind, delay(kind), async |deployment| deployment.proxies().for_each(Proxy::reset)).await;
}

/// A statement of the PostgreSQL store waits for 10 s on a connection that dies under it, which can cost a claim.
#[live(on = BackendKind::except(&[PostgresStore]), within = HOLD * 2)]
#[ignore = "long"]
async fn holders_outlast_slow_replies_and_silent_connections(kind: BackendKind) {
    hold_while_slow(kind, delay(kind), async |deployment| deployment.proxies().for_each(Proxy::abandon))
        .await;
}

/// A failure costs most in the middle of an extension, whose earlier replies make the connection look alive.
#[live(on = BackendKind::except(&[PostgresStore]), within = HOLD * 2)]
#[ignore = "long"]
async fn holders_outlast_connections_that_fall_silent_after_a_reply(kind: BackendKind) {
    let delay = delay(kind);
    // On Sentinel, an extension takes three round trips, and these moments cover the time from one to the next.
    let moments = if kind == Sentinel { Vec::from_iter(1..=14) } else { vec![2, 3, 5] };
    let hold = |half_delays| hold_while_slow(kind, delay, fall_silent_after(delay * half_delays / 2));
    join_all(moments.into_iter().map(hold)).await;
}

/// A remote holder extends at each third of the validity, which leaves it less time than an automatic extension has.
#[live(on = [BackendKind::ZooKeeper], within = HOLD * 2)]
#[ignore = "long"]
async fn heartbeats_outlast_connections_that_fall_silent_after_a_reply(kind: BackendKind) {
    let delay = Duration::from_secs(1);
    let hold = async |half_delays: u32| {
        let deployment = Deployment::start(kind, Topology::Smallest);
        Client::connected(&deployment).await;
        let Client::Locks(locks) = default_client(&deployment).await else { unreachable!("not a store") };
        let mut holders = Vec::new();
        for number in 0..HOLDERS {
            holders.push(guard_with_heartbeats(&locks, &format!("guard/{number}")).await);
        }
        expect_no_loss(&deployment, holders, delay, fall_silent_after(delay * half_delays / 2)).await;
    };
    join_all([2, 3, 5].map(hold)).await;
}

#[live(on = [Sentinel, Cluster])]
#[ignore = "long"]
async fn a_member_that_was_slow_is_reconnected_although_no_request_waits_that_long(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::Smallest);
    Client::connected(&deployment).await;
    let Client::Locks(locks) = default_client(&deployment).await else { unreachable!("not a store") };
    let request = locks.lock("slow").auto_extend(false).ttl(TTL * 10);
    let guard = request.timeout(DEADLINE).acquire().await.expect("free");
    deployment.proxies().for_each(|proxy| proxy.delay(Duration::ZERO, delay(kind)));
    guard.extend(TTL * 10).await.expect("every server has answered");
    // Until then, the extension makes all requests to the members wait longer.
    sleep(reply_limit(Ttl::MAX) * 5).await;

    deployment.proxies().for_each(Proxy::abandon);
    deployment.proxies().for_each(|proxy| proxy.delay(Duration::ZERO, Duration::ZERO));
    let other = locks.lock("other").timeout(DEADLINE).await.expect("a new connection to each member");
    assert_eq!(other.release().await.outcome, ReleaseOutcome::Released);
}

/// Lets all connections die this long after the next request.
fn fall_silent_after(wait: Duration) -> impl AsyncFnOnce(&Deployment) {
    async move |deployment: &Deployment| {
        let requests = || deployment.proxies().map(Proxy::carried).sum::<usize>();
        let before = requests();
        eventually(TTL, || requests() > before).await;
        sleep(wait).await;
        deployment.proxies().for_each(Proxy::abandon);
    }
}

#[live(on = [BackendKind::RedisStore])]
#[ignore = "long"]
async fn a_dead_connection_is_replaced_after_a_reply_that_took_most_of_the_timeout(kind: BackendKind) {
    let limit = Duration::from_secs(3);
    let deployment = Deployment::start(kind, Topology::Smallest);
    let settings = Settings { store_timeout: Some(limit), ..Settings::default() };
    let client = Client::open(&deployment, settings).await.expect("a client");
    client.is_taken("key").await.expect("a reply");
    let delay_replies = |delay| deployment.proxies().for_each(|proxy| proxy.delay(Duration::ZERO, delay));
    // Only an idle connection is tested.
    let read_when_idle = async || {
        sleep(limit).await;
        client.is_taken("key").await
    };
    delay_replies(limit * 9 / 10);
    let _ = read_when_idle().await;
    delay_replies(Duration::ZERO);
    // The client opens another connection meanwhile.
    sleep(limit).await;

    deployment.proxies().for_each(Proxy::abandon);
    let _ = read_when_idle().await;
    assert_eq!(client.is_taken("key").await, Ok(false), "a dead connection costs at most one call");

    deployment.proxies().for_each(Proxy::abandon);
    assert_eq!(read_when_idle().await, Ok(false), "after a fast reply, it costs none");
}

async fn hold_while_slow(
    kind: BackendKind,
    delay: Duration,
    break_connections: impl AsyncFnOnce(&Deployment),
) {
    let deployment = Deployment::start(kind, Topology::Smallest);
    Client::connected(&deployment).await;
    let holders = start_holders(&deployment).await;
    expect_no_loss(&deployment, holders, delay, break_connections).await;
}

async fn expect_no_loss(
    deployment: &Deployment,
    holders: Vec<Holder>,
    delay: Duration,
    break_connections: impl AsyncFnOnce(&Deployment),
) {
    let slow_down = || deployment.proxies().for_each(|proxy| proxy.delay(Duration::ZERO, delay));
    slow_down();
    let breakage = async {
        sleep(BREAKAGE_AT).await;
        break_connections(deployment).await;
        slow_down();
    };
    let (outcomes, ()) = tokio::join!(join_all(holders), breakage);
    let losses: Vec<_> = outcomes.into_iter().filter_map(Result::err).collect();
    assert!(losses.is_empty(), "{} losses on {:?}: {losses:?}", losses.len(), deployment.kind);
}

async fn default_client(deployment: &Deployment) -> Client {
    let settings = Settings { has_default_node_timeout: true, ..Settings::default() };
    Client::open(deployment, settings).await.expect("a client")
}

/// Each kind of holder has a client of its own, so that none profits from another's connections.
async fn start_holders(deployment: &Deployment) -> Vec<Holder> {
    let mut holders = Vec::new();
    let client = default_client(deployment).await;
    for number in 0..HOLDERS {
        let name = format!("guard/{number}");
        holders.push(match &client {
            Client::Locks(locks) => guard(locks, &name).await,
            Client::Store(store) => claim(SharedMemory::shared(store.clone()), &name).await,
        });
    }
    if deployment.kind != BackendKind::ZooKeeper
        && let Client::Locks(locks) = default_client(deployment).await
    {
        for number in 0..HOLDERS {
            holders.push(portable(&locks, &format!("portable/{number}")).await);
        }
    }
    holders
}

async fn guard(locks: &DistributedLock, name: &str) -> Holder {
    let guard = locks.lock(name).ttl(TTL).auto_extend(true).timeout(DEADLINE).acquire().await.expect("free");
    async move {
        if let Ok(reason) = timeout(HOLD, guard.lost()).await {
            return Err(format!("guard: {reason}"));
        }
        check_release(guard.release().await.outcome)
    }
    .boxed_local()
}

/// Extends as a server does for a remote holder, on a back end without portable leases.
async fn guard_with_heartbeats(locks: &DistributedLock, name: &str) -> Holder {
    let guard = locks.lock(name).ttl(TTL).auto_extend(false).timeout(DEADLINE).acquire().await.expect("free");
    let validity = guard.remaining();
    async move {
        let heartbeats = async {
            while !guard.remaining().is_zero() {
                sleep(guard.remaining().saturating_sub(validity * 2 / 3).max(TTL / 50)).await;
                let _ = guard.extend(TTL).await;
            }
        };
        if timeout(HOLD, heartbeats).await.is_ok() {
            return Err("guard: expired".to_owned());
        }
        check_release(guard.release().await.outcome)
    }
    .boxed_local()
}

/// Extends as a remote holder does, which gives its lease up at the deadline.
async fn portable(locks: &DistributedLock, name: &str) -> Holder {
    let lease = locks.lock(name).ttl(TTL).timeout(DEADLINE).acquire_portable().await.expect("free");
    let validity = TTL - Drift::default().margin(Ttl::from_duration(TTL).expect("a valid TTL"));
    async move {
        let heartbeats = async {
            let mut errors = Vec::new();
            loop {
                sleep(lease.remaining().saturating_sub(validity * 2 / 3).max(TTL / 50)).await;
                match timeout(lease.remaining(), lease.extend(TTL)).await {
                    Ok(Ok(_)) => errors.clear(),
                    Ok(Err(error)) if !lease.remaining().is_zero() => errors.push(error.to_string()),
                    _ => return format!("portable: expired after {errors:?}"),
                }
            }
        };
        if let Ok(loss) = timeout(HOLD, heartbeats).await {
            return Err(loss);
        }
        check_release(lease.release().await.outcome)
    }
    .boxed_local()
}

async fn claim(memory: SharedMemory, task: &str) -> Holder {
    let queue = TaskQueue::new(memory, "work");
    queue.add(task, b"").await.expect("a store");
    let guard = queue.acquire("worker", TTL).await.expect("a store").expect("a task");
    async move {
        guard.run(sleep(HOLD)).await.map_err(|error| error.to_string())?;
        guard.complete().await.map_err(|error| error.to_string())
    }
    .boxed_local()
}

fn check_release(outcome: ReleaseOutcome) -> Result<(), String> {
    match outcome {
        ReleaseOutcome::NotHeld => Err("the release reports a loss".to_owned()),
        _ => Ok(()),
    }
}
