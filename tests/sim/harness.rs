//! The harness of scripted tests, which start calls on the workers and inject faults between them.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::LocalBoxFuture;
use redfence::LockBuilder;
use redfence::lock::JoinStep;
use redfence_proto::mutant::Mutants;
use redfence_proto::redlock::invariants::Violation;
use tokio::sync::mpsc;

use crate::checker;
use crate::scripted::world_config;
use crate::world::caller::Caller;
use crate::world::worker::{Job, Worker};
use crate::world::{Host, World, WorldConfig};

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// The limit of each wait, in virtual time.
const VIRTUAL_DEADLINE: Duration = Duration::from_secs(60);

type Task = Box<dyn FnOnce(&mut Worker) -> LocalBoxFuture<'static, ()>>;

pub(crate) struct Harness {
    pub(crate) world: World,
    tasks: Vec<mpsc::UnboundedSender<Task>>,
    clients: u8,
}

/// A client and its host.
#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) host: Host,
    caller: Caller,
    tasks: mpsc::UnboundedSender<Task>,
}

/// The result of a call, once it has returned.
pub(crate) type PendingCall<T> = Rc<RefCell<Option<T>>>;

impl Client {
    /// Starts a call, which makes progress whenever the simulation steps.
    pub(crate) fn start<T: 'static>(&self, call: impl AsyncFnOnce(Caller) -> T + 'static) -> PendingCall<T> {
        let caller = self.caller.clone();
        submit(&self.tasks, move |_| call(caller))
    }
}

fn submit<T: 'static, F: Future<Output = T> + 'static>(
    tasks: &mpsc::UnboundedSender<Task>,
    call: impl FnOnce(&mut Worker) -> F + 'static,
) -> PendingCall<T> {
    let result = PendingCall::default();
    let slot = Rc::clone(&result);
    let task: Task = Box::new(move |worker| {
        let running = call(worker);
        Box::pin(async move { _ = slot.replace(Some(running.await)) })
    });
    assert!(tasks.send(task).is_ok(), "the host has crashed");
    result
}

impl Harness {
    /// New nodes, and hosts for this many clients.
    pub(crate) fn new(nodes: usize, clients: usize) -> Self {
        Self::mutated(nodes, clients, Mutants::NONE)
    }

    /// Like [`new`](Self::new), with mutants in the clients and the nodes.
    pub(crate) fn mutated(nodes: usize, clients: usize, mutants: Mutants) -> Self {
        let tick = Duration::from_millis(5);
        let mut config = WorldConfig { nodes, tick, latency: tick, ..world_config(clients, 1_000, 500) };
        config.lock.mutants = mutants;
        Self::with_config(config)
    }

    pub(crate) fn with_config(config: WorldConfig) -> Self {
        let (tasks, queues): (Vec<_>, Vec<_>) =
            (0..config.workers).map(|_| mpsc::unbounded_channel::<Task>()).unzip();
        let queues = RefCell::new(queues.into_iter().map(Some).collect::<Vec<_>>());
        #[expect(clippy::arc_with_non_send_sync, reason = "a world runs on one thread")]
        let job: Job = Arc::new(move |mut worker| {
            let Host::Worker(index) = worker.host else { unreachable!("only workers run jobs") };
            let mut tasks = queues.borrow_mut()[usize::from(index)].take().expect("started once");
            Box::pin(async move {
                while let Some(task) = tasks.recv().await {
                    tokio::task::spawn_local(task(&mut worker));
                }
            })
        });
        Self { world: World::new(config, &job), tasks, clients: 0 }
    }

    /// A client on the next free host. It has the default settings, apart from those of `configure`.
    pub(crate) fn client(&mut self, configure: impl FnOnce(LockBuilder) -> LockBuilder + 'static) -> Client {
        self.clients += 1;
        self.client_on(self.clients - 1, configure)
    }

    /// Like [`client`](Self::client), on a given host.
    pub(crate) fn client_on(
        &mut self,
        index: u8,
        configure: impl FnOnce(LockBuilder) -> LockBuilder + 'static,
    ) -> Client {
        let (host, tasks) = (Host::Worker(index), self.tasks[usize::from(index)].clone());
        let caller = submit(&tasks, |worker| {
            let locks = configure(worker.recorded_client()).build().expect("valid settings");
            std::future::ready(Caller::new(worker, locks))
        });
        Client { host, caller: self.finish(&caller), tasks }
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
    pub(crate) fn finish<T>(&mut self, call: &PendingCall<T>) -> T {
        self.until("the call returns", |_| call.borrow().is_some());
        call.take().expect("it has returned")
    }

    #[track_caller]
    pub(crate) fn until(&mut self, condition: &str, done: impl FnMut(&mut World) -> bool) {
        assert!(
            self.world.run_until(VIRTUAL_DEADLINE, done),
            "timed out waiting until {condition}\n{}",
            self.world.tail()
        );
    }

    pub(crate) fn run_for(&mut self, duration: Duration) {
        self.world.run_until(duration, |_| false);
    }

    /// Takes and releases another lock, so that the nodes vote and the client is connected to them.
    #[track_caller]
    pub(crate) fn warm_up(&mut self, client: &Client, ttl: Duration) {
        self.call(client, async move |caller| {
            caller.locks.admin().join(|_| {}).await.expect("Redis nodes");
            caller.locks.lock("warm").ttl(ttl).acquire().await.expect("free").release().await;
        });
    }

    /// Starts a rejoin, which calls `step` before each of its steps.
    pub(crate) fn join(client: &Client, step: impl FnMut(JoinStep) + 'static) -> PendingCall<()> {
        client.start(async move |caller| _ = caller.locks.admin().join(step).await.expect("Redis nodes"))
    }

    /// Returns when the clients have seen their connections close.
    pub(crate) fn restart_empty(&mut self, node: u8) {
        self.world.wipe(node);
        self.world.restart(Host::Node(node));
        self.run_for(self.world.config.tick * 3);
    }

    /// Panics if the checker finds any error in the run.
    #[track_caller]
    pub(crate) fn assert_safe(self) {
        let tail = self.world.tail();
        let errors = checker::check(&self.world.log.take(), &self.world).errors();
        assert!(errors.is_empty(), "{tail}\n{errors:#?}");
    }

    /// Whether two owners had valid leases at the same time.
    pub(crate) fn had_two_holders(self) -> bool {
        let findings = checker::check(&self.world.log.take(), &self.world);
        findings.violations.iter().any(|violation| matches!(violation, Violation::TwoHolders(..)))
    }
}
