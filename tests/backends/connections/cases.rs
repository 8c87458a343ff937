//! The cases that run on every back end and store. Each uses a current-thread runtime, so that a blocking
//! call freezes the client.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, join_all};
use redfence::LockGuard;
use redfence::credentials::{Credentials, CredentialsFuture, CredentialsProvider};
use redfence_testing::{DEADLINE, Deadline, Flow, Options, Proxy, Stopwatch, eventually, live, log};
use tokio::time::sleep;

use super::client::{Client, NODE_TIMEOUT, Settings};
use super::deployment::BackendKind::{
    self, Cluster, Etcd, Postgres, PostgresStore, Redis, RedisStore, Sentinel, ZooKeeper,
};
use super::deployment::{Deployment, Topology, point_to};

const SLOW_STEP: Duration = Duration::from_millis(5_100);

/// Long enough for the client to treat an unused connection as possibly dead.
const IDLE_TIME: Duration = Duration::from_millis(1_200);

#[live(on = [Redis, Etcd], long_on = BackendKind::ALL)]
async fn a_slow_lookup_is_reported_and_waited_for(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::Smallest);
    Client::connected(&deployment).await;
    deployment.resolve_after(SLOW_STEP);
    check_slow_step(&deployment, Settings::default(), "the name lookup of member-").await;
}

/// A store that fails to open keeps no lookup.
#[live(on = BackendKind::except(&[RedisStore, PostgresStore]))]
#[ignore = "long"]
async fn a_lookup_that_hangs_is_replaced(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::Smallest);
    Client::connected(&deployment).await;
    deployment.resolve_after(DEADLINE * 4);
    let client = Client::open(&deployment, Settings::default()).await.expect("a client");
    let error = client.try_take("x").await.expect_err("no address");
    assert!(error.contains("the name lookup of member-"), "{error}");
    deployment.resolve_after(Duration::ZERO);
    retry_until(async || client.try_take("x").await.is_ok()).await;
}

#[live(on = BackendKind::ALL)]
#[ignore = "long"]
async fn one_slow_lookup_does_not_prevent_a_bootstrap(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::ThreeMembers);
    point_to(&deployment.members[0], SLOW_STEP);
    Client::open(&deployment, Settings::default())
        .await
        .expect("a client")
        .try_take("x")
        .await
        .expect("free");
}

/// ZooKeeper's client library looks names up itself.
#[live(on = [Redis], long_on = BackendKind::except(&[ZooKeeper]))]
async fn a_reconnection_outlasts_an_outage_of_the_name_service(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::Smallest);
    let client = Client::connected(&deployment).await;
    deployment.fail_lookups();
    deployment.proxies().for_each(Proxy::reset);
    sleep(IDLE_TIME).await;
    client.try_take("x").await.expect("free");
}

#[live(on = [Postgres], long_on = BackendKind::ALL)]
async fn a_runtime_that_is_blocked_while_connecting_does_not_stop_another(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::Smallest);
    Client::connected(&deployment).await;
    let client = Client::open(&deployment, Settings::default()).await.expect("a client");
    deployment.proxies().for_each(Proxy::reset);
    deployment.proxies().for_each(Proxy::hold_replies);
    sleep(IDLE_TIME).await;
    tokio::time::timeout(IDLE_TIME / 4, client.try_take("blocked")).await.expect_err("no reply");
    deployment.proxies().for_each(Proxy::pass);
    block_on_other_runtime(async move { drop(client.try_take("healthy").await.expect("free")) });
}

/// The ZooKeeper back end has no TLS.
#[live(on = [Postgres], long_on = BackendKind::except(&[ZooKeeper]))]
async fn a_slow_handshake_is_reported_and_waited_for(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::Encrypted);
    Client::connected(&deployment).await;
    deployment.proxies().for_each(|proxy| proxy.set(Flow::DelayHandshake(SLOW_STEP), Flow::Pass));
    check_slow_step(&deployment, Settings::default(), "the TLS handshake with 127.0.0.1").await;
}

#[derive(Debug)]
struct SlowProvider(Credentials);

impl CredentialsProvider for SlowProvider {
    fn credentials<'a>(&'a self, _: &'a str) -> CredentialsFuture<'a> {
        Box::pin(async {
            sleep(SLOW_STEP).await;
            Ok(self.0.clone())
        })
    }
}

/// The ZooKeeper back end has no login.
#[live(on = [RedisStore], long_on = BackendKind::except(&[ZooKeeper]))]
async fn a_slow_provider_is_reported_and_waited_for(kind: BackendKind) {
    let (deployment, mut credentials) =
        (Deployment::start(kind, Topology::Smallest), Credentials::new("secret"));
    Client::connected(&deployment).await;
    if kind == Etcd {
        #[cfg(feature = "etcd")]
        {
            let mut admin = etcd_client::Client::connect([deployment.url()], None).await.expect("a client");
            admin.user_add("root", "secret", None).await.expect("a user");
            admin.user_grant_role("root", "root").await.expect("a role");
            admin.auth_enable().await.expect("authentication is on");
        }
        credentials = credentials.with_user("root");
    } else if !deployment.redis().is_empty() {
        credentials = credentials.with_user("default");
    }
    let settings = Settings { credentials: Some(Arc::new(SlowProvider(credentials))), ..Settings::default() };
    check_slow_step(&deployment, settings, "the credentials provider").await;
}

async fn check_slow_step(deployment: &Deployment, settings: Settings, step: &str) {
    let new = async || Client::open(deployment, settings.clone()).await;
    let impatient = async {
        let error = match Client::open(
            deployment,
            Settings { store_timeout: Some(NODE_TIMEOUT), ..settings.clone() },
        )
        .await
        {
            Ok(Client::Locks(locks)) => {
                let error =
                    locks.acquire_timeout("impatient", NODE_TIMEOUT).await.expect_err("no connection");
                let single = locks.lock("impatient").max_attempts(1).timeout(Duration::from_millis(1));
                single.await.expect_err("one attempt has the same deadline");
                // Each call times out before the slow step ends, so one succeeds only if the client keeps
                // connecting in the background.
                retry_until(async || locks.acquire_timeout("impatient", NODE_TIMEOUT).await.is_ok()).await;
                error.to_string()
            }
            store => store.err().expect("no connection"),
        };
        assert!(error.contains(step), "{error}");
    };
    let (taken, read, ()) = tokio::join!(
        async { new().await?.try_take("first").await },
        async { new().await?.is_taken("free").await },
        impatient
    );
    assert_eq!((taken.map(drop), read), (Ok(()), Ok(false)));
}

/// On the other back ends, a release by owner ends with its caller. A store has no leases.
#[live(on = [Redis], long_on = [Sentinel, Cluster])]
async fn a_release_that_is_cancelled_while_connecting_continues(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::Smallest);
    let client = Client::connected(&deployment).await;
    let Client::Locks(locks) = &client else { unreachable!() };
    let lease = locks.lock("x").ttl(Duration::from_secs(900)).acquire_portable().await.expect("free");
    deployment.proxies().for_each(Proxy::reset);
    sleep(IDLE_TIME).await;
    assert!(lease.release().now_or_never().is_none());
    retry_until(async || client.is_taken("x").await == Ok(false)).await;
}

#[live(on = [Redis], long_on = BackendKind::ALL)]
async fn a_client_leaves_a_wrong_deployment_when_its_host_name_is_corrected(kind: BackendKind) {
    let [right, wrong] = [(); 2].map(|()| Deployment::start(kind, Topology::Smallest));
    if kind == Cluster {
        wrong.announce(&right.members[0]);
    }
    let alternates: Vec<_> =
        right.members.iter().zip(&wrong.members).map(|(own, other)| own.twin(other.addr())).collect();
    alternates.iter().for_each(|alternate| point_to(alternate, Duration::ZERO));
    let misdirected = Client::connected(&right).await;
    right.resolve_after(Duration::ZERO);
    let observer = Client::connected(&right).await;
    let _held = observer.try_take("right").await.expect("free");

    if kind == RedisStore {
        // The client refuses any other store than the one that it opened, and recovers when the name points
        // to that store again.
        retry_until(async || misdirected.is_taken("right").await.is_err()).await;
        alternates.iter().for_each(|alternate| point_to(alternate, Duration::ZERO));
        return retry_until(async || misdirected.is_taken("right").await == Ok(false)).await;
    }
    retry_until(async || misdirected.is_taken("right").await == Ok(true)).await;
    let _own = misdirected.try_take("own").await.expect("free");
    assert_eq!(observer.is_taken("own").await, Ok(true));
}

/// Elsewhere, any member answers for all, or there is only one primary.
#[live(on = [Redis])]
#[ignore = "long"]
async fn a_client_leaves_a_wrong_node_when_its_host_name_is_corrected(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::ThreeMembers);
    Client::connected(&deployment).await;
    let alternate = deployment.members[0].twin(deployment.members[1].addr());
    point_to(&alternate, Duration::ZERO);
    let misdirected = Client::connected(&deployment).await;
    deployment.resolve_after(Duration::ZERO);
    deployment.members[2].cut();
    retry_until(async || misdirected.try_take("x").await.is_ok()).await;
}

/// Only Redis nodes form a quorum of seats.
#[live(on = [Redis])]
#[ignore = "long"]
async fn a_node_keeps_its_seat_when_its_host_name_moves_to_a_wrong_server(kind: BackendKind) {
    let (deployment, empty) = (Deployment::start(kind, Topology::ThreeMembers), Options::new().start());
    let ((lines, _log_guard), members) = (log::listen(), &deployment.members);
    let client = Client::connected(&deployment).await;
    let guard = client.try_take("held").await.expect("free");
    let alternates =
        [members[0].twin(empty.addr()), members[1].twin(members[2].addr()), members[2].twin(empty.addr())];
    alternates[2].cut();
    alternates.iter().for_each(|alternate| point_to(alternate, Duration::ZERO));
    let warnings = || {
        ["an empty server", "another node", "a server that cannot be used"]
            .map(|server| lines.of(&format!("leads to {server}")))
    };
    eventually(DEADLINE * 2, || warnings() == [1; 3]).await;
    wait_for_extension(&guard).await;
    assert_eq!((empty.ask::<u64>(&["DBSIZE"]), warnings()), (0, [1; 3]));

    // Only the first name stays at its new server, which an operator then lets join.
    members[1..].iter().for_each(|member| point_to(member, Duration::ZERO));
    let Client::Locks(operator) = Client::connected(&deployment).await else { unreachable!() };
    operator.admin().join(|_| {}).await.expect("Redis nodes");
    retry_until(async || {
        let taken = client.try_take("followed").await;
        taken.is_ok() && !empty.ask::<Vec<String>>(&["KEYS", "followed"]).is_empty()
    })
    .await;
    wait_for_extension(&guard).await;
}

#[live(on = [Etcd, RedisStore], long_on = BackendKind::ALL)]
async fn a_connection_that_was_closed_during_a_freeze_fails_no_call(kind: BackendKind) {
    assert_calls_succeed(kind, Proxy::reset).await;
}

#[live(on = [Postgres, PostgresStore], long_on = BackendKind::ALL)]
async fn an_idle_connection_that_is_reset_on_use_fails_no_call(kind: BackendKind) {
    assert_calls_succeed(kind, Proxy::abandon_and_refuse).await;
}

#[live(on = [Redis, Sentinel, RedisStore], long_on = BackendKind::ALL)]
async fn an_idle_connection_that_is_silent_fails_no_call(kind: BackendKind) {
    assert_calls_succeed(kind, Proxy::abandon).await;
}

async fn assert_calls_succeed(kind: BackendKind, fault: fn(&Proxy)) {
    let deployment = Deployment::start(kind, Topology::Smallest);
    let clients = join_all([(); 3].map(|()| Client::connected(&deployment))).await;
    deployment.proxies().for_each(fault);
    std::thread::sleep(IDLE_TIME);
    let concurrent = join_all((0..3).map(async |yields| {
        // These calls leave in separate writes.
        for _ in 0..yields {
            tokio::task::yield_now().await;
        }
        clients[2].try_take(&format!("crowd-{yields}")).await
    }));
    let (read, taken, concurrent) =
        tokio::join!(clients[0].is_taken("free"), clients[1].try_take("x"), concurrent);
    let failures: Vec<_> = concurrent.into_iter().filter_map(Result::err).collect();
    assert_eq!((read, taken.as_ref().err(), failures), (Ok(false), None, vec![]));
    assert_eq!(clients[0].is_taken("x").await, Ok(true));
}

/// Starts four holders, each with its own connections.
async fn holders(deployment: &Deployment) -> Vec<(Client, Option<LockGuard>)> {
    let hold = async |name| {
        let client = Client::connected(deployment).await;
        let guard = client.try_take(name).await.expect("free");
        (client, guard)
    };
    join_all(["a", "b", "c", "d"].map(hold)).await
}

/// Waits until the lease has been extended beyond its current expiry.
async fn wait_for_extension(guard: &Option<LockGuard>) {
    let Some(guard) = guard else { return };
    let (stopwatch, remaining) = (Stopwatch::start(), guard.remaining());
    eventually(DEADLINE * 2, || {
        assert!(guard.is_held(), "{guard:?}");
        stopwatch.elapsed() + guard.remaining() > remaining + Duration::from_secs(1)
    })
    .await;
}

#[live(on = BackendKind::ALL)]
#[ignore = "long"]
async fn a_silent_member_ends_no_lease_and_fails_no_call(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::ThreeMembers);
    let holders = holders(&deployment).await;
    for (member, proxy) in deployment.members.iter().enumerate() {
        proxy.black_hole();
        sleep(IDLE_TIME).await;
        let check = async |(index, (old, guard)): (usize, &(Client, _))| {
            let new = Client::open(&deployment, Settings::default()).await.expect("a client");
            new.try_take(&format!("new-{member}-{index}")).await.expect("a new client's call");
            wait_for_extension(guard).await;
            old.try_take(&format!("old-{member}-{index}")).await.expect("a holder's call");
        };
        join_all(holders.iter().enumerate().map(check)).await;
        proxy.pass();
    }
}

#[live(on = BackendKind::ALL)]
#[ignore = "long"]
async fn a_rolling_restart_ends_no_lease(kind: BackendKind) {
    let deployment = Arc::new(Deployment::start(kind, Topology::ThreeMembers));
    let holders = holders(&deployment).await;
    for member in 0..3 {
        let servers = Arc::clone(&deployment);
        tokio::task::spawn_blocking(move || servers.restart(member)).await.expect("restarted");
        if kind == Redis {
            // As the manual requires, the next restart waits for this node's vote.
            let Client::Locks(locks) = &holders[0].0 else { unreachable!() };
            let votes = |answer: &Result<redfence::lock::Inspection, _>| {
                answer.as_ref().is_ok_and(|inspection| inspection.record.epoch.is_some())
            };
            retry_until(async || locks.inspect("a").await.expect("a name").count(votes) == 3).await;
        }
    }
    join_all(holders.iter().map(|(_, guard)| wait_for_extension(guard))).await;
    for (client, _) in &holders {
        assert_eq!(client.is_taken("a").await, Ok(true));
    }
}

#[live(on = [Redis, ZooKeeper, PostgresStore], long_on = BackendKind::ALL)]
async fn a_blocked_runtime_does_not_stop_another(kind: BackendKind) {
    let deployment = Deployment::start(kind, Topology::Smallest);
    let client = Client::connected(&deployment).await;
    let _blocked = client.try_take("blocked").await.expect("free");
    let healthy = async move {
        wait_for_extension(&client.try_take("healthy").await.expect("free")).await;
        assert_eq!(client.is_taken("free").await, Ok(false));
        if let Client::Locks(locks) = client {
            drop(
                locks
                    .acquire_timeout("blocked", DEADLINE * 2)
                    .await
                    .expect("the blocked runtime's lease expires"),
            );
        }
    };
    block_on_other_runtime(healthy);
}

/// Blocks the caller's runtime while another one does the work.
fn block_on_other_runtime(healthy: impl Future<Output = ()> + Send + 'static) {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    std::thread::spawn(move || runtime().block_on(healthy)).join().expect("no panic");
}

/// Each check sends requests, so this polls slowly.
async fn retry_until<F: Future<Output = bool>>(condition: impl FnMut() -> F) {
    Deadline::after(DEADLINE * 2).poll_every(Duration::from_millis(100), condition).await;
}
