//! A world that a test directs: it starts calls on the workers, and injects faults between them.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use redfence::LockBuilder;
use redfence::lock::JoinStep;
use redfence_proto::invariants::Violation;
use redfence_proto::mutant::Mutants;
use tokio::sync::mpsc;

use crate::judge;
use crate::scripted::shape;
use crate::world::stateless::Caller;
use crate::world::worker::{Job, Worker};
use crate::world::{Host, Shape, World};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// No call of a scenario takes longer.
const PATIENCE: Duration = Duration::from_secs(60);

type Order = Box<dyn FnOnce(&mut Worker) -> LocalBoxFuture<'static, ()>>;

pub(crate) struct Stage {
    pub(crate) world: World,
    orders: Vec<mpsc::UnboundedSender<Order>>,
    clients: u8,
}

/// A client and its host.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) host: Host,
    caller: Caller,
    orders: mpsc::UnboundedSender<Order>,
}

/// The result of a call, once it has returned.
pub(crate) type Pending<T> = Rc<RefCell<Option<T>>>;

impl Client {
    /// Starts a call. It runs while the world steps.
    pub(crate) fn start<T: 'static>(&self, call: impl AsyncFnOnce(Caller) -> T + 'static) -> Pending<T> {
        let caller = self.caller.clone();
        order(&self.orders, move |_| call(caller))
    }
}

fn order<T: 'static, F: Future<Output = T> + 'static>(
    orders: &mpsc::UnboundedSender<Order>,
    call: impl FnOnce(&mut Worker) -> F + 'static,
) -> Pending<T> {
    let result = Pending::default();
    let slot = Rc::clone(&result);
    let order: Order = Box::new(move |worker| {
        let running = call(worker);
        Box::pin(async move { _ = slot.replace(Some(running.await)) })
    });
    assert!(orders.send(order).is_ok(), "the host has crashed");
    result
}

impl Stage {
    /// New nodes, and hosts for this many clients.
    pub(crate) fn new(nodes: usize, clients: usize) -> Self {
        Self::mutated(nodes, clients, Mutants::NONE)
    }

    /// The same with a mutant in the clients and the nodes.
    pub(crate) fn mutated(nodes: usize, clients: usize, mutants: Mutants) -> Self {
        let tick = Duration::from_millis(5);
        let mut shape = Shape { nodes, tick, latency: tick, ..shape(clients, 1_000, 500) };
        shape.lock.mutants = mutants;
        Self::shaped(shape)
    }

    pub(crate) fn shaped(shape: Shape) -> Self {
        let (orders, queues): (Vec<_>, Vec<_>) =
            (0..shape.workers).map(|_| mpsc::unbounded_channel::<Order>()).unzip();
        let queues = RefCell::new(queues.into_iter().map(Some).collect::<Vec<_>>());
        #[expect(clippy::arc_with_non_send_sync, reason = "a world runs on one thread")]
        let job: Job = Arc::new(move |mut worker| {
            let Host::Worker(index) = worker.host else { unreachable!("only workers run jobs") };
            let mut orders = queues.borrow_mut()[usize::from(index)].take().expect("started once");
            Box::pin(async move {
                while let Some(order) = orders.recv().await {
                    tokio::task::spawn_local(order(&mut worker));
                }
            })
        });
        Self { world: World::new(shape, &job), orders, clients: 0 }
    }

    /// A client on the next free host. It has the default settings, apart from those of `configure`.
    pub(crate) fn client(&mut self, configure: impl FnOnce(LockBuilder) -> LockBuilder + 'static) -> Client {
        self.clients += 1;
        self.client_on(self.clients - 1, configure)
    }

    /// The same on a given host.
    pub(crate) fn client_on(
        &mut self,
        index: u8,
        configure: impl FnOnce(LockBuilder) -> LockBuilder + 'static,
    ) -> Client {
        let (host, orders) = (Host::Worker(index), self.orders[usize::from(index)].clone());
        let caller = order(&orders, |worker| {
            let locks = configure(worker.recorded_client()).build().expect("valid settings");
            std::future::ready(Caller::new(worker, locks))
        });
        Client { host, caller: self.finish(&caller), orders }
    }

    /// Runs a call to its end.
    #[track_caller]
    pub(crate) fn call<T: 'static>(
        &mut self,
        client: &Client,
        call: impl AsyncFnOnce(Caller) -> T + 'static,
    ) -> T {
        self.finish(&client.start(call))
    }

    #[track_caller]
    pub(crate) fn finish<T>(&mut self, call: &Pending<T>) -> T {
        self.until("the call returns", |_| call.borrow().is_some());
        call.take().expect("it has returned")
    }

    #[track_caller]
    pub(crate) fn until(&mut self, what: &str, done: impl FnMut(&mut World) -> bool) {
        assert!(
            self.world.run_until(PATIENCE, done),
            "timed out waiting until {what}\n{}",
            self.world.tail()
        );
    }

    pub(crate) fn pass(&mut self, span: Duration) {
        self.world.run_until(span, |_| false);
    }

    /// Takes and releases another lock, so that the nodes vote and the client is connected to them.
    #[track_caller]
    pub(crate) fn warm(&mut self, client: &Client, ttl: Duration) {
        self.call(client, async move |caller| {
            caller.locks.join(|_| {}).await.expect("Redis nodes");
            caller.locks.lock("warm").ttl(ttl).acquire().await.expect("free").release().await;
        });
    }

    /// Starts a rejoin, which calls `step` before each of its steps.
    pub(crate) fn join(client: &Client, step: impl FnMut(JoinStep) + 'static) -> Pending<()> {
        client.start(async move |caller| _ = caller.locks.join(step).await.expect("Redis nodes"))
    }

    /// Returns when the clients have seen their connections close.
    pub(crate) fn restart_empty(&mut self, node: u8) {
        self.world.wipe(node);
        self.world.restart(Host::Node(node));
        self.pass(self.world.shape.tick * 3);
    }

    /// Fails if the judge finds anything wrong with the run.
    #[track_caller]
    pub(crate) fn assert_safe(self) {
        let tail = self.world.tail();
        let wrong = judge::judge(&self.world.log.take(), &self.world).wrong();
        assert!(wrong.is_empty(), "{tail}\n{wrong:#?}");
    }

    /// Whether two owners had valid leases at the same time.
    pub(crate) fn had_two_holders(self) -> bool {
        let findings = judge::judge(&self.world.log.take(), &self.world);
        findings.violations.iter().any(|violation| matches!(violation, Violation::TwoHolders(..)))
    }
}
