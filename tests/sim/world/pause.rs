//! Pauses a simulated process while time passes.
//!
//! turmoil cannot suspend a host, so a pause blocks everything that drives the process: its streams transfer
//! no bytes, its timers do not fire, and its workload waits at *pause points*. A task that is already running
//! continues until it next awaits one of these. The Redis client's internal queue also keeps working, but
//! nothing leaves the host.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Sleep;

use super::clock::{HostClock, TrueTime};

/// How often a paused process checks whether it has been resumed.
const RESUME_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A point in a worker's code at which it can be paused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum PausePoint {
    /// Between any clock read, by the driver or a lease, and the use of its result.
    ClockRead,
    /// The lock is held, the value not yet read.
    BeforeRead,
    /// The lease was found held; the value is not yet written.
    BeforeWrite,
    /// Everything is done but the release.
    BeforeRelease,
}

/// The probability and the length of random pauses.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct PauseRates {
    /// The probability at each clock read.
    pub(crate) clock_read: f64,
    /// The probability at each pause point of the critical section.
    pub(crate) critical_section: f64,
    pub(crate) max_micros: u64,
    /// The probability that a pause also stops the host's clock.
    pub(crate) stops_clock: f64,
}

struct SwitchState {
    time: TrueTime,
    /// The process is paused until this true time.
    paused_until: AtomicU64,
    /// The start and end of every pause so far.
    pauses: Mutex<Vec<(u64, u64)>>,
    /// The pauses in which the whole machine was suspended, including its timers.
    suspended: Mutex<Vec<(u64, u64)>>,
    /// For each address: whether its newest connection drops all traffic.
    connections: Mutex<BTreeMap<String, Arc<AtomicBool>>>,
    /// For each address: whether a firewall rejects what is sent to it.
    refusals: Mutex<BTreeMap<String, Arc<AtomicBool>>>,
    /// Addresses that lead to another server than the one they name.
    routes: Mutex<BTreeMap<String, String>>,
    pause_rates: Mutex<(PauseRates, fastrand::Rng)>,
    clock: Option<HostClock>,
    on_pause: Box<dyn Fn(Pause) + Send + Sync>,
    /// A callback that runs when the process next reaches this point.
    hook: Mutex<Option<(PausePoint, Hook)>>,
}

type Hook = Box<dyn FnOnce() + Send>;

/// A random pause that began at a pause point.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Pause {
    pub(crate) point: PausePoint,
    pub(crate) micros: u64,
    /// Whether the host's clock stops too.
    pub(crate) stops_clock: bool,
}

/// Pauses and resumes one process, and holds the faults of its connections. Clones share the state.
#[derive(Clone)]
pub(crate) struct PauseSwitch(Arc<SwitchState>);

impl fmt::Debug for PauseSwitch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PauseSwitch")
    }
}

impl PauseSwitch {
    /// `on_pause` is called for each random pause. Some of these pauses also stop `clock`.
    pub(crate) fn new(
        time: &TrueTime,
        clock: Option<HostClock>,
        seed: u64,
        on_pause: impl Fn(Pause) + Send + Sync + 'static,
    ) -> Self {
        let pause_rates = Mutex::new((PauseRates::default(), fastrand::Rng::with_seed(seed)));
        let (time, paused_until, on_pause) = (time.clone(), AtomicU64::new(0), Box::new(on_pause));
        Self(Arc::new(SwitchState {
            time,
            paused_until,
            pauses: Mutex::default(),
            suspended: Mutex::default(),
            connections: Mutex::default(),
            refusals: Mutex::default(),
            routes: Mutex::default(),
            pause_rates,
            clock,
            on_pause,
            hook: Mutex::default(),
        }))
    }

    pub(crate) fn set_pause_rates(&self, pause_rates: PauseRates) {
        self.0.pause_rates.lock().unwrap_or_else(PoisonError::into_inner).0 = pause_rates;
    }

    /// Stops the process for this long from now, or for ever if it is `u64::MAX`.
    pub(crate) fn pause(&self, micros: u64) {
        let now = self.0.time.now();
        let paused_until = now.saturating_add(micros);
        self.0.paused_until.fetch_max(paused_until, Ordering::Relaxed);
        self.pauses().push((now, paused_until));
    }

    /// Suspends the whole machine: its clock goes on, and its timers do not.
    pub(crate) fn suspend(&self, micros: u64) {
        let now = self.0.time.now();
        self.pause(micros);
        let mut suspended = self.0.suspended.lock().unwrap_or_else(PoisonError::into_inner);
        suspended.push((now, now.saturating_add(micros)));
    }

    /// How much of a wait until `end` was left when the machine was suspended during it.
    pub(super) fn remaining_at_suspension(&self, started_at: u64, end: u64) -> Option<u64> {
        let suspended = self.0.suspended.lock().unwrap_or_else(PoisonError::into_inner);
        let during = suspended
            .iter()
            .rev()
            .find(|(from, paused_until)| *from >= started_at && (*from..*paused_until).contains(&end));
        during.map(|(from, _)| end - from)
    }

    /// Registers a new connection to this address, and returns the flag that makes it drop all traffic.
    fn register_connection(&self, address: &str) -> Arc<AtomicBool> {
        let dead = Arc::<AtomicBool>::default();
        let mut connections = self.0.connections.lock().unwrap_or_else(PoisonError::into_inner);
        connections.insert(address.to_owned(), Arc::clone(&dead));
        dead
    }

    /// The newest connection to this address is dead from now on; false if there is none.
    pub(super) fn blackhole_connection(&self, address: &str) -> bool {
        let connections = self.0.connections.lock().unwrap_or_else(PoisonError::into_inner);
        let open = connections.get(address).filter(|dead| Arc::strong_count(dead) > 1);
        open.is_some_and(|dead| !dead.swap(true, Ordering::Relaxed))
    }

    /// Whether connections and requests to this address fail at once.
    pub(super) fn refusal(&self, address: &str) -> Arc<AtomicBool> {
        let mut refusals = self.0.refusals.lock().unwrap_or_else(PoisonError::into_inner);
        Arc::clone(refusals.entry(address.to_owned()).or_default())
    }

    pub(super) fn route(&self, address: String, server: String) {
        self.0.routes.lock().unwrap_or_else(PoisonError::into_inner).insert(address, server);
    }

    /// The server that a new connection to this address reaches.
    pub(super) fn resolve(&self, address: &str) -> String {
        let routes = self.0.routes.lock().unwrap_or_else(PoisonError::into_inner);
        routes.get(address).map_or(address, String::as_str).to_owned()
    }

    fn pauses(&self) -> std::sync::MutexGuard<'_, Vec<(u64, u64)>> {
        self.0.pauses.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether the process was paused at this true time.
    pub(crate) fn was_paused(&self, at: u64) -> bool {
        self.pauses().iter().any(|(from, paused_until)| (*from..*paused_until).contains(&at))
    }

    pub(crate) fn resume(&self) {
        self.0.paused_until.store(0, Ordering::Relaxed);
        let now = self.0.time.now();
        self.pauses().iter_mut().for_each(|(_, paused_until)| *paused_until = now.min(*paused_until));
    }

    /// The remaining length of the pause, in true time.
    fn remaining(&self) -> Duration {
        let paused_until = self.0.paused_until.load(Ordering::Relaxed);
        Duration::from_micros(paused_until.saturating_sub(self.0.time.now()))
    }

    /// Runs `hook` once, when the process next reaches `point`.
    pub(crate) fn on_point(&self, point: PausePoint, hook: impl FnOnce() + Send + 'static) {
        *self.0.hook.lock().unwrap_or_else(PoisonError::into_inner) = Some((point, Box::new(hook)));
    }

    fn run_hook(&self, point: PausePoint) {
        let mut hook = self.0.hook.lock().unwrap_or_else(PoisonError::into_inner);
        let due = hook.take_if(|(at, _)| *at == point);
        drop(hook);
        if let Some((_, hook)) = due {
            hook();
        }
    }

    /// Runs the hook of this point, if any, and starts a pause with the configured probability.
    pub(crate) fn may_pause(&self, point: PausePoint) {
        self.run_hook(point);
        let mut pause_rates = self.0.pause_rates.lock().unwrap_or_else(PoisonError::into_inner);
        let (pause_rates, rng) = &mut *pause_rates;
        let chance = if point == PausePoint::ClockRead {
            pause_rates.clock_read
        } else {
            pause_rates.critical_section
        };
        if chance <= 0.0 || rng.f64() >= chance {
            return;
        }
        let micros = rng.u64(1_000..=pause_rates.max_micros.max(1_000));
        let stops_clock = rng.f64() < pause_rates.stops_clock;
        self.pause(micros);
        if let Some(clock) = self.0.clock.as_ref().filter(|_| stops_clock) {
            clock.stop_until(self.0.time.now() + micros);
        }
        (self.0.on_pause)(Pause { point, micros, stops_clock });
    }

    /// Like [`may_pause`](Self::may_pause), but also waits until the process is resumed.
    pub(crate) async fn pause_point(&self, point: PausePoint) {
        self.may_pause(point);
        self.wait_until_resumed().await;
    }

    /// Returns when the process may run.
    pub(crate) async fn wait_until_resumed(&self) {
        let mut timer = None;
        poll_fn(|cx| self.poll_resumed(cx, &mut timer)).await;
    }

    fn poll_resumed(&self, cx: &mut Context<'_>, timer: &mut Option<Pin<Box<Sleep>>>) -> Poll<()> {
        loop {
            let remaining = self.remaining();
            if remaining.is_zero() {
                *timer = None;
                return Poll::Ready(());
            }
            let sleep = timer
                .get_or_insert_with(|| Box::pin(tokio::time::sleep(remaining.min(RESUME_POLL_INTERVAL))));
            match sleep.as_mut().poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(()) => *timer = None,
            }
        }
    }
}

/// A stream that blocks while its process is paused.
pub(crate) struct PausableStream<S> {
    stream: S,
    switch: PauseSwitch,
    /// Writes are discarded, and reads never complete.
    dead: Arc<AtomicBool>,
    /// Writes fail.
    refused: Arc<AtomicBool>,
    read_timer: Option<Pin<Box<Sleep>>>,
    write_timer: Option<Pin<Box<Sleep>>>,
}

impl<S> PausableStream<S> {
    pub(crate) fn new(stream: S, switch: &PauseSwitch) -> Self {
        let (dead, refused) = Default::default();
        Self { stream, switch: switch.clone(), dead, refused, read_timer: None, write_timer: None }
    }

    /// A stream that is also subject to the connection faults of this address.
    pub(super) fn for_address(address: &str, stream: S, switch: &PauseSwitch) -> Self {
        Self {
            dead: switch.register_connection(address),
            refused: switch.refusal(address),
            ..Self::new(stream, switch)
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PausableStream<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<std::io::Result<()>> {
        let this = self.get_mut();
        match this.switch.poll_resumed(cx, &mut this.read_timer) {
            // No waker is registered, because every reader has a timeout.
            Poll::Ready(()) if this.dead.load(Ordering::Relaxed) => Poll::Pending,
            Poll::Ready(()) => Pin::new(&mut this.stream).poll_read(cx, buf),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PausableStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        let this = self.get_mut();
        match this.switch.poll_resumed(cx, &mut this.write_timer) {
            Poll::Ready(()) if this.refused.load(Ordering::Relaxed) => {
                Poll::Ready(Err(std::io::ErrorKind::ConnectionReset.into()))
            }
            Poll::Ready(()) if this.dead.load(Ordering::Relaxed) => Poll::Ready(Ok(buf.len())),
            Poll::Ready(()) => Pin::new(&mut this.stream).poll_write(cx, buf),
            Poll::Pending => Poll::Pending,
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<std::io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}
