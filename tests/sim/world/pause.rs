//! Pauses: a process that stands still while time passes.
//!
//! turmoil cannot stop a host. So everything that moves a process is stopped: its streams neither
//! take nor give bytes, its timers do not ring, and its own work waits at marked points. Within one
//! step of its runtime a task that was woken runs on until it next waits for one of these: a pause
//! begins at a point of waiting, as one by the scheduler may begin anywhere. The redis client's own
//! queue between the driver and the stream goes on, but nothing leaves the host.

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

/// How often a stopped process looks whether it may go on.
const LOOK: Duration = Duration::from_millis(10);

/// Where a process may be stopped.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub(crate) enum Point {
    /// In the driver, and in every look at the lease: the clock was read, and what follows from it
    /// comes later.
    ClockRead,
    /// The lock is held, the value not yet read.
    BeforeRead,
    /// The lease was found held; the value is not yet written.
    BeforeWrite,
    /// Everything is done but the release.
    BeforeRelease,
}

/// What is drawn for the marked points.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub(crate) struct PauseOdds {
    /// At a look at the clock.
    pub(crate) clock_read: f64,
    /// In the critical section.
    pub(crate) critical: f64,
    /// The longest pause, microseconds.
    pub(crate) longest: u64,
    /// How often the clock stands still as well.
    pub(crate) with_clock: f64,
}

struct Inner {
    time: TrueTime,
    /// Closed until this true time.
    until: AtomicU64,
    /// From when to when it was closed, for those who ask afterwards.
    spans: Mutex<Vec<(u64, u64)>>,
    /// Of these, when the whole machine was suspended, with its timers.
    suspended: Mutex<Vec<(u64, u64)>>,
    /// The newest connection to each address: whether a firewall has forgotten it.
    connections: Mutex<BTreeMap<String, Arc<AtomicBool>>>,
    /// For each address: whether a firewall rejects what is sent to it.
    refusals: Mutex<BTreeMap<String, Arc<AtomicBool>>>,
    /// Addresses that lead to another server than the one they name.
    routes: Mutex<BTreeMap<String, String>>,
    odds: Mutex<(PauseOdds, fastrand::Rng)>,
    clock: Option<HostClock>,
    on_pause: Box<dyn Fn(Pause) + Send + Sync>,
    /// What a script does when the process next passes a point.
    script: Mutex<Option<(Point, Script)>>,
}

type Script = Box<dyn FnOnce() + Send>;

/// A pause that a marked point has begun.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Pause {
    pub(crate) point: Point,
    pub(crate) micros: u64,
    /// The host's clock stands still too.
    pub(crate) with_clock: bool,
}

/// Lets a process run, or not. Clones are the same switch.
#[derive(Clone)]
pub(crate) struct PauseSwitch(Arc<Inner>);

impl fmt::Debug for PauseSwitch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PauseSwitch")
    }
}

impl PauseSwitch {
    /// `on_pause` is called for pauses at marked points; `clock` is what stands still with them
    /// where that is drawn.
    pub(crate) fn new(
        time: &TrueTime,
        clock: Option<HostClock>,
        seed: u64,
        on_pause: impl Fn(Pause) + Send + Sync + 'static,
    ) -> Self {
        let odds = Mutex::new((PauseOdds::default(), fastrand::Rng::with_seed(seed)));
        let (time, until, on_pause) = (time.clone(), AtomicU64::new(0), Box::new(on_pause));
        Self(Arc::new(Inner {
            time,
            until,
            spans: Mutex::default(),
            suspended: Mutex::default(),
            connections: Mutex::default(),
            refusals: Mutex::default(),
            routes: Mutex::default(),
            odds,
            clock,
            on_pause,
            script: Mutex::default(),
        }))
    }

    pub(crate) fn set_odds(&self, odds: PauseOdds) {
        self.0.odds.lock().unwrap_or_else(PoisonError::into_inner).0 = odds;
    }

    /// Stops the process for this long from now, or for ever if it is `u64::MAX`.
    pub(crate) fn pause(&self, micros: u64) {
        let now = self.0.time.now();
        let until = now.saturating_add(micros);
        self.0.until.fetch_max(until, Ordering::Relaxed);
        self.spans().push((now, until));
    }

    /// Suspends the whole machine: its clock goes on, and its timers do not.
    pub(crate) fn suspend(&self, micros: u64) {
        let now = self.0.time.now();
        self.pause(micros);
        let mut suspended = self.0.suspended.lock().unwrap_or_else(PoisonError::into_inner);
        suspended.push((now, now.saturating_add(micros)));
    }

    /// How much of a wait until `end` was left when the machine was suspended during it.
    pub(super) fn left_when_suspended(&self, begun: u64, end: u64) -> Option<u64> {
        let suspended = self.0.suspended.lock().unwrap_or_else(PoisonError::into_inner);
        let during =
            suspended.iter().rev().find(|(from, until)| *from >= begun && (*from..*until).contains(&end));
        during.map(|(from, _)| end - from)
    }

    /// A connection to this address is opened: whether it is dead.
    fn connected(&self, address: &str) -> Arc<AtomicBool> {
        let dead = Arc::<AtomicBool>::default();
        let mut connections = self.0.connections.lock().unwrap_or_else(PoisonError::into_inner);
        connections.insert(address.to_owned(), Arc::clone(&dead));
        dead
    }

    /// The newest connection to this address is dead from now on; false if there is none.
    pub(super) fn forget_connection(&self, address: &str) -> bool {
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

    fn spans(&self) -> std::sync::MutexGuard<'_, Vec<(u64, u64)>> {
        self.0.spans.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether it was closed at this true time.
    pub(crate) fn was_closed(&self, at: u64) -> bool {
        self.spans().iter().any(|(from, until)| (*from..*until).contains(&at))
    }

    /// Lets it go on.
    pub(crate) fn resume(&self) {
        self.0.until.store(0, Ordering::Relaxed);
        let now = self.0.time.now();
        self.spans().iter_mut().for_each(|(_, until)| *until = now.min(*until));
    }

    /// True time left until it goes on.
    fn left(&self) -> Duration {
        let until = self.0.until.load(Ordering::Relaxed);
        Duration::from_micros(until.saturating_sub(self.0.time.now()))
    }

    /// Scripted runs: does this when the process next comes to that point.
    pub(crate) fn on_point(&self, point: Point, script: impl FnOnce() + Send + 'static) {
        *self.0.script.lock().unwrap_or_else(PoisonError::into_inner) = Some((point, Box::new(script)));
    }

    fn follow_script(&self, point: Point) {
        let mut script = self.0.script.lock().unwrap_or_else(PoisonError::into_inner);
        let due = script.take_if(|(at, _)| *at == point);
        drop(script);
        if let Some((_, script)) = due {
            script();
        }
    }

    /// A marked point: stops the process if a script or the dice say so.
    pub(crate) fn may_pause(&self, point: Point) {
        self.follow_script(point);
        let mut odds = self.0.odds.lock().unwrap_or_else(PoisonError::into_inner);
        let (odds, dice) = &mut *odds;
        let chance = if point == Point::ClockRead { odds.clock_read } else { odds.critical };
        if chance <= 0.0 || dice.f64() >= chance {
            return;
        }
        let micros = dice.u64(1_000..=odds.longest.max(1_000));
        let with_clock = dice.f64() < odds.with_clock;
        self.pause(micros);
        if let Some(clock) = self.0.clock.as_ref().filter(|_| with_clock) {
            clock.stop_until(self.0.time.now() + micros);
        }
        (self.0.on_pause)(Pause { point, micros, with_clock });
    }

    /// A marked point where the process also waits while it is stopped.
    pub(crate) async fn point(&self, point: Point) {
        self.may_pause(point);
        self.pass().await;
    }

    /// Returns when the process may run.
    pub(crate) async fn pass(&self) {
        let mut nap = None;
        poll_fn(|cx| self.poll_pass(cx, &mut nap)).await;
    }

    fn poll_pass(&self, cx: &mut Context<'_>, nap: &mut Option<Pin<Box<Sleep>>>) -> Poll<()> {
        loop {
            let left = self.left();
            if left.is_zero() {
                *nap = None;
                return Poll::Ready(());
            }
            let sleep = nap.get_or_insert_with(|| Box::pin(tokio::time::sleep(left.min(LOOK))));
            match sleep.as_mut().poll(cx) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(()) => *nap = None,
            }
        }
    }
}

/// A stream of a process that may be stopped.
pub(crate) struct PausableStream<S> {
    stream: S,
    switch: PauseSwitch,
    /// What is written goes nowhere, and nothing comes.
    dead: Arc<AtomicBool>,
    /// Writes fail.
    refused: Arc<AtomicBool>,
    reading: Option<Pin<Box<Sleep>>>,
    writing: Option<Pin<Box<Sleep>>>,
}

impl<S> PausableStream<S> {
    pub(crate) fn new(stream: S, switch: &PauseSwitch) -> Self {
        let (dead, refused) = Default::default();
        Self { stream, switch: switch.clone(), dead, refused, reading: None, writing: None }
    }

    /// One to this address, which a firewall may forget.
    pub(super) fn to(address: &str, stream: S, switch: &PauseSwitch) -> Self {
        Self {
            dead: switch.connected(address),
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
        match this.switch.poll_pass(cx, &mut this.reading) {
            // Nobody wakes it: whoever waits here has a limit.
            Poll::Ready(()) if this.dead.load(Ordering::Relaxed) => Poll::Pending,
            Poll::Ready(()) => Pin::new(&mut this.stream).poll_read(cx, buf),
            Poll::Pending => Poll::Pending,
        }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PausableStream<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<std::io::Result<usize>> {
        let this = self.get_mut();
        match this.switch.poll_pass(cx, &mut this.writing) {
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
