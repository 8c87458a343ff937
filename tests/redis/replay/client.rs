//! Runs the production lock client on its own thread, which can be frozen as SIGSTOP freezes a process.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, mpsc};
use std::thread::JoinHandle;

use redfence::lock::clock::{Clock, SystemClock};
use redfence::{DistributedLock, Lease, LockGuard};
use redfence_proto::Timestamp;
use tokio::sync::mpsc as queue;

pub(crate) const LOCK_NAME: &str = "invoices/42";

pub(crate) struct Client {
    commands: Option<queue::UnboundedSender<Command>>,
    status: Arc<Mutex<ClientStatus>>,
    thaw: Option<mpsc::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

enum Command {
    Begin,
    Release,
    /// Acknowledges on the sender, and then blocks the thread until the receiver gets a message or is closed.
    Freeze(mpsc::Receiver<()>, mpsc::Sender<()>),
}

/// A client's state, which can be read even while it is frozen.
#[derive(Clone, Default)]
pub(crate) struct ClientStatus {
    pub(crate) attempts: u64,
    pub(crate) lease: Option<Lease>,
    pub(crate) failed: Option<String>,
}

impl ClientStatus {
    /// Whether the client has made no attempt, or has a result.
    pub(crate) const fn is_decided(&self) -> bool {
        self.attempts == 0 || self.lease.is_some() || self.failed.is_some()
    }
}

impl Client {
    pub(crate) fn start(locks: DistributedLock) -> Self {
        let (commands, inbox) = queue::unbounded_channel();
        let status = Arc::<Mutex<ClientStatus>>::default();
        let shared = Arc::clone(&status);
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            let local = tokio::task::LocalSet::new();
            local.block_on(&runtime.expect("a runtime"), run_client(locks, inbox, shared));
        });
        Self { commands: Some(commands), status, thaw: None, thread: Some(thread) }
    }

    pub(crate) fn begin(&self) {
        self.send(Command::Begin);
    }

    pub(crate) fn release(&self) {
        self.send(Command::Release);
    }

    /// Returns once the client's thread is blocked.
    pub(crate) fn freeze(&mut self) {
        let (thaw, thawed) = mpsc::channel();
        let (frozen, acknowledged) = mpsc::channel();
        self.send(Command::Freeze(thawed, frozen));
        acknowledged.recv().expect("the client lives");
        self.thaw = Some(thaw);
    }

    pub(crate) fn thaw(&mut self) {
        self.thaw = None;
    }

    pub(crate) fn is_frozen(&self) -> bool {
        self.thaw.is_some()
    }

    pub(crate) fn status(&self) -> ClientStatus {
        lock(&self.status).clone()
    }

    fn send(&self, command: Command) {
        let sent = self.commands.as_ref().map(|commands| commands.send(command).is_ok());
        assert_eq!(sent, Some(true), "the client lives");
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.thaw = None;
        self.commands = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

async fn run_client(
    locks: DistributedLock,
    mut inbox: queue::UnboundedReceiver<Command>,
    status: Arc<Mutex<ClientStatus>>,
) {
    let held: Rc<RefCell<Option<LockGuard>>> = Rc::default();
    while let Some(command) = inbox.recv().await {
        match command {
            Command::Begin => {
                lock(&status).attempts += 1;
                let (locks, status, held) = (locks.clone(), Arc::clone(&status), Rc::clone(&held));
                tokio::task::spawn_local(async move {
                    match locks.lock(LOCK_NAME).auto_extend(false).try_acquire().await {
                        Ok(guard) => {
                            let lease = guard.lease().clone();
                            lock(&status).lease = Some(lease.clone());
                            *held.borrow_mut() = Some(guard);
                            // As in the model, a lost lock is released even if a write is pending.
                            lease.lost().await;
                            drop(held.borrow_mut().take());
                        }
                        Err(error) => lock(&status).failed = Some(error.to_string()),
                    }
                });
            }
            Command::Release => {
                let guard = held.borrow_mut().take();
                if let Some(guard) = guard {
                    tokio::task::spawn_local(guard.release());
                }
            }
            Command::Freeze(thawed, frozen) => {
                let _ = frozen.send(());
                let _ = thawed.recv(); // Blocks the thread, and so all tasks of this client.
            }
        }
    }
}

/// A clock that can be stopped, as `CLOCK_MONOTONIC` is while a machine is suspended.
///
/// Scenario S8 needs it, because the production clock counts that time.
#[derive(Debug, Default)]
pub(crate) struct StoppableClock {
    real: SystemClock,
    stopped: AtomicBool,
    stopped_at: AtomicU64,
    skipped_micros: AtomicU64,
}

impl StoppableClock {
    pub(crate) fn stop(&self) {
        self.stopped_at.store(self.now().as_micros(), Ordering::SeqCst);
        self.stopped.store(true, Ordering::SeqCst);
    }

    pub(crate) fn resume(&self) {
        let real = self.real.now().as_micros();
        self.skipped_micros.store(real - self.stopped_at.load(Ordering::SeqCst), Ordering::SeqCst);
        self.stopped.store(false, Ordering::SeqCst);
    }
}

impl Clock for StoppableClock {
    fn now(&self) -> Timestamp {
        if self.stopped.load(Ordering::SeqCst) {
            return Timestamp::from_micros(self.stopped_at.load(Ordering::SeqCst));
        }
        let real = self.real.now().as_micros();
        Timestamp::from_micros(real - self.skipped_micros.load(Ordering::SeqCst))
    }

    fn unix_micros(&self) -> u64 {
        self.real.unix_micros()
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
