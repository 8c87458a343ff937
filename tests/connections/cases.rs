//! The rows of the table. Each runs on a current-thread runtime, which a blocking call freezes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{FutureExt, join_all};
use redfence::LockGuard;
use redfence::credentials::{Credentials, CredentialsFuture, CredentialsProvider};
use redfence_testing::{Flow, Options, Proxy, Stopwatch, eventually, log};
use tokio::time::sleep;

use super::client::{Client, NODE_TIMEOUT, Settings};
use super::deployment::{Deployment, Kind, SOON, Shape, point_to};

const SLOW: Duration = Duration::from_millis(5_100);

/// Longer than a connection may be unused before it is suspected.
const IDLE: Duration = Duration::from_millis(1_200);

pub(crate) async fn a_slow_lookup_is_named_and_waited_for(kind: Kind) {
    let deployment = Deployment::start(kind, Shape::Smallest);
    Client::warm(&deployment).await;
    deployment.resolve_after(SLOW);
    is_named_and_waited_for(&deployment, Settings::default(), "the name lookup of member-").await;
}

pub(crate) async fn a_lookup_that_hangs_is_replaced(kind: Kind) {
    let deployment = Deployment::start(kind, Shape::Smallest);
    Client::warm(&deployment).await;
    deployment.resolve_after(SOON * 2);
    let client = Client::open(&deployment, Settings::default()).await.expect("a client");
    let error = client.take("x").await.expect_err("no address");
    assert!(error.contains("the name lookup of member-"), "{error}");
    deployment.resolve_after(Duration::ZERO);
    until(async || client.take("x").await.is_ok()).await;
}

pub(crate) async fn one_slow_name_does_not_keep_new_nodes_from_starting(kind: Kind) {
    let deployment = Deployment::start(kind, Shape::ThreeMembers);
    point_to(&deployment.members[0], SLOW);
    Client::open(&deployment, Settings::default()).await.expect("a client").take("x").await.expect("free");
}

pub(crate) async fn a_reconnection_outlasts_an_outage_of_the_name_service(kind: Kind) {
    let deployment = Deployment::start(kind, Shape::Smallest);
    let client = Client::warm(&deployment).await;
    deployment.fail_lookups();
    deployment.proxies().for_each(Proxy::reset);
    sleep(IDLE).await;
    client.take("x").await.expect("free");
}

pub(crate) async fn a_runtime_that_is_blocked_while_connecting_does_not_stop_another(kind: Kind) {
    let deployment = Deployment::start(kind, Shape::Smallest);
    Client::warm(&deployment).await;
    let client = Client::open(&deployment, Settings::default()).await.expect("a client");
    deployment.proxies().for_each(Proxy::reset);
    deployment.proxies().for_each(Proxy::hold_replies);
    sleep(IDLE).await;
    tokio::time::timeout(IDLE / 4, client.take("blocked")).await.expect_err("no reply");
    deployment.proxies().for_each(Proxy::pass);
    block_for(async move { drop(client.take("healthy").await.expect("free")) });
}

pub(crate) async fn a_slow_handshake_is_named_and_waited_for(kind: Kind) {
    let deployment = Deployment::start(kind, Shape::Encrypted);
    Client::warm(&deployment).await;
    deployment.proxies().for_each(|proxy| proxy.set(Flow::DelayHandshake(SLOW), Flow::Pass));
    is_named_and_waited_for(&deployment, Settings::default(), "the TLS handshake with 127.0.0.1").await;
}

#[derive(Debug)]
struct SlowProvider(Credentials);

impl CredentialsProvider for SlowProvider {
    fn credentials<'a>(&'a self, _: &'a str) -> CredentialsFuture<'a> {
        Box::pin(async {
            sleep(SLOW).await;
            Ok(self.0.clone())
        })
    }
}

pub(crate) async fn a_slow_provider_is_named_and_waited_for(kind: Kind) {
    let (deployment, mut credentials) =
        (Deployment::start(kind, Shape::Smallest), Credentials::new("secret"));
    Client::warm(&deployment).await;
    if kind == Kind::Etcd {
        let mut admin = etcd_client::Client::connect([deployment.url()], None).await.expect("a client");
        admin.user_add("root", "secret", None).await.expect("a user");
        admin.user_grant_role("root", "root").await.expect("a role");
        admin.auth_enable().await.expect("authentication is on");
        credentials = credentials.with_user("root");
    } else if !deployment.redis().is_empty() {
        credentials = credentials.with_user("default");
    }
    let settings = Settings { credentials: Some(Arc::new(SlowProvider(credentials))), ..Settings::default() };
    is_named_and_waited_for(&deployment, settings, "the credentials provider").await;
}

async fn is_named_and_waited_for(deployment: &Deployment, settings: Settings, step: &str) {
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
                // No such call outlasts the step, so only work in the background lets one succeed.
                until(async || locks.acquire_timeout("impatient", NODE_TIMEOUT).await.is_ok()).await;
                error.to_string()
            }
            store => store.err().expect("no connection"),
        };
        assert!(error.contains(step), "{error}");
    };
    let (taken, read, ()) = tokio::join!(
        async { new().await?.take("first").await },
        async { new().await?.is_taken("free").await },
        impatient
    );
    assert_eq!((taken.map(drop), read), (Ok(()), Ok(false)));
}

pub(crate) async fn a_release_that_is_cancelled_while_connecting_continues(kind: Kind) {
    let deployment = Deployment::start(kind, Shape::Smallest);
    let client = Client::warm(&deployment).await;
    let Client::Locks(locks) = &client else { unreachable!() };
    let lease = locks.lock("x").ttl(SOON * 10).acquire_portable().await.expect("free");
    deployment.proxies().for_each(Proxy::reset);
    sleep(IDLE).await;
    assert!(lease.release().now_or_never().is_none());
    until(async || client.is_taken("x").await == Ok(false)).await;
}

pub(crate) async fn a_name_that_led_to_another_deployment_is_followed(kind: Kind) {
    let [right, wrong] = [(); 2].map(|()| Deployment::start(kind, Shape::Smallest));
    if kind == Kind::Cluster {
        wrong.announce(&right.members[0]);
    }
    let twins: Vec<_> =
        right.members.iter().zip(&wrong.members).map(|(own, other)| own.twin(other.addr())).collect();
    twins.iter().for_each(|twin| point_to(twin, Duration::ZERO));
    let misled = Client::warm(&right).await;
    right.resolve_after(Duration::ZERO);
    let witness = Client::warm(&right).await;
    let _held = witness.take("right").await.expect("free");

    if kind == Kind::RedisStore {
        // It refuses any store but the one that it has opened, and recovers when the name returns there.
        until(async || misled.is_taken("right").await.is_err()).await;
        twins.iter().for_each(|twin| point_to(twin, Duration::ZERO));
        return until(async || misled.is_taken("right").await == Ok(false)).await;
    }
    until(async || misled.is_taken("right").await == Ok(true)).await;
    let _own = misled.take("own").await.expect("free");
    assert_eq!(witness.is_taken("own").await, Ok(true));
}

pub(crate) async fn a_name_that_led_to_another_node_is_followed(kind: Kind) {
    let deployment = Deployment::start(kind, Shape::ThreeMembers);
    Client::warm(&deployment).await;
    let twin = deployment.members[0].twin(deployment.members[1].addr());
    point_to(&twin, Duration::ZERO);
    let misled = Client::warm(&deployment).await;
    deployment.resolve_after(Duration::ZERO);
    deployment.members[2].cut();
    until(async || misled.take("x").await.is_ok()).await;
}

pub(crate) async fn a_name_that_moves_to_a_wrong_server_costs_no_seat(kind: Kind) {
    let (deployment, empty) = (Deployment::start(kind, Shape::ThreeMembers), Options::new().start());
    let ((lines, _listening), members) = (log::listen(), &deployment.members);
    let client = Client::warm(&deployment).await;
    let guard = client.take("held").await.expect("free");
    let twins =
        [members[0].twin(empty.addr()), members[1].twin(members[2].addr()), members[2].twin(empty.addr())];
    twins[2].cut();
    twins.iter().for_each(|twin| point_to(twin, Duration::ZERO));
    let warnings = || {
        ["an empty server", "another node", "a server that cannot be used"]
            .map(|server| lines.of(&format!("leads to {server}")))
    };
    eventually(SOON, || warnings() == [1; 3]).await;
    is_kept(&guard).await;
    assert_eq!((empty.ask::<u64>(&["DBSIZE"]), warnings()), (0, [1; 3]));

    // The move of the first name was intended.
    members[1..].iter().for_each(|member| point_to(member, Duration::ZERO));
    let Client::Locks(operator) = Client::warm(&deployment).await else { unreachable!() };
    operator.join(|_| {}).await.expect("Redis nodes");
    until(async || {
        let taken = client.take("followed").await;
        taken.is_ok() && !empty.ask::<Vec<String>>(&["KEYS", "followed"]).is_empty()
    })
    .await;
    is_kept(&guard).await;
}

pub(crate) async fn a_connection_that_was_closed_during_a_freeze_costs_no_call(kind: Kind) {
    costs_no_call(kind, Proxy::reset).await;
}

pub(crate) async fn an_idle_connection_that_is_reset_on_use_costs_no_call(kind: Kind) {
    costs_no_call(kind, Proxy::abandon_and_refuse).await;
}

pub(crate) async fn an_idle_connection_that_is_silent_costs_no_call(kind: Kind) {
    costs_no_call(kind, Proxy::abandon).await;
}

async fn costs_no_call(kind: Kind, fault: fn(&Proxy)) {
    let deployment = Deployment::start(kind, Shape::Smallest);
    let clients = join_all([(); 3].map(|()| Client::warm(&deployment))).await;
    deployment.proxies().for_each(fault);
    std::thread::sleep(IDLE);
    let crowd = join_all((0..3).map(async |turns| {
        // These calls leave in separate writes.
        for _ in 0..turns {
            tokio::task::yield_now().await;
        }
        clients[2].take(&format!("crowd-{turns}")).await
    }));
    let (read, taken, crowd) = tokio::join!(clients[0].is_taken("free"), clients[1].take("x"), crowd);
    let failures: Vec<_> = crowd.into_iter().filter_map(Result::err).collect();
    assert_eq!((read, taken.as_ref().err(), failures), (Ok(false), None, vec![]));
    assert_eq!(clients[0].is_taken("x").await, Ok(true));
}

/// Holders with connections of their own.
async fn holders(deployment: &Deployment) -> Vec<(Client, Option<LockGuard>)> {
    let hold = async |name| {
        let client = Client::warm(deployment).await;
        let guard = client.take(name).await.expect("free");
        (client, guard)
    };
    join_all(["a", "b", "c", "d"].map(hold)).await
}

/// Waits until the lease has been extended beyond its present end.
async fn is_kept(guard: &Option<LockGuard>) {
    let Some(guard) = guard else { return };
    let (watch, remaining) = (Stopwatch::start(), guard.remaining());
    eventually(SOON, || {
        assert!(guard.is_held(), "{guard:?}");
        watch.elapsed() + guard.remaining() > remaining + Duration::from_secs(1)
    })
    .await;
}

pub(crate) async fn a_silent_member_costs_no_lease_and_no_call(kind: Kind) {
    let deployment = Deployment::start(kind, Shape::ThreeMembers);
    let holders = holders(&deployment).await;
    for (member, proxy) in deployment.members.iter().enumerate() {
        proxy.black_hole();
        sleep(IDLE).await;
        let check = async |(index, (old, guard)): (usize, &(Client, _))| {
            let new = Client::open(&deployment, Settings::default()).await.expect("a client");
            new.take(&format!("new-{member}-{index}")).await.expect("a new client's call");
            is_kept(guard).await;
            old.take(&format!("old-{member}-{index}")).await.expect("a holder's call");
        };
        join_all(holders.iter().enumerate().map(check)).await;
        proxy.pass();
    }
}

pub(crate) async fn a_rolling_restart_costs_no_lease(kind: Kind) {
    let deployment = Arc::new(Deployment::start(kind, Shape::ThreeMembers));
    let holders = holders(&deployment).await;
    for member in 0..3 {
        let servers = Arc::clone(&deployment);
        tokio::task::spawn_blocking(move || servers.restart(member)).await.expect("restarted");
        if kind == Kind::Redis {
            // As the manual requires, the next restart waits for this node's vote.
            let Client::Locks(locks) = &holders[0].0 else { unreachable!() };
            let votes = |answer: &Result<redfence::lock::Inspection, _>| {
                answer.as_ref().is_ok_and(|seen| seen.record.epoch.is_some())
            };
            until(async || locks.inspect("a").await.expect("a name").count(votes) == 3).await;
        }
    }
    join_all(holders.iter().map(|(_, guard)| is_kept(guard))).await;
    for (client, _) in &holders {
        assert_eq!(client.is_taken("a").await, Ok(true));
    }
}

pub(crate) async fn a_blocked_runtime_does_not_stop_another(kind: Kind) {
    let deployment = Deployment::start(kind, Shape::Smallest);
    let client = Client::warm(&deployment).await;
    let _blocked = client.take("blocked").await.expect("free");
    let healthy = async move {
        is_kept(&client.take("healthy").await.expect("free")).await;
        assert_eq!(client.is_taken("free").await, Ok(false));
        if let Client::Locks(locks) = client {
            drop(locks.acquire_timeout("blocked", SOON).await.expect("the blocked runtime's lease expires"));
        }
    };
    block_for(healthy);
}

/// Blocks the caller's runtime while another one does the work.
fn block_for(healthy: impl Future<Output = ()> + Send + 'static) {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    std::thread::spawn(move || runtime().block_on(healthy)).join().expect("no panic");
}

async fn until(condition: impl AsyncFn() -> bool) {
    let watch = Stopwatch::start();
    while !condition().await {
        assert!(watch.elapsed() < SOON, "not so within {SOON:?}");
        sleep(Duration::from_millis(100)).await;
    }
}
