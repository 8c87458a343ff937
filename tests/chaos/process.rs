//! A worker process as the test sees it: what it has told, and the signals it gets.

use std::io::{BufRead, BufReader, Write as _};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

use redfence_proto::invariants::Acquisition;
use redfence_proto::{FencingToken, Owner, Timestamp};

use crate::support::{KillOnDrop, wait_until};
use crate::worker::{Job, WORKER};

/// What a worker and its successors have told so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct Told {
    pub(crate) holds: Vec<Acquisition>,
    pub(crate) reads: Vec<Reading>,
    pub(crate) done: u64,
    /// The lease had ended when it looked.
    pub(crate) lost: u64,
    /// The counter refused the token.
    pub(crate) fenced: u64,
    /// Requests to the counter that had no answer.
    pub(crate) unanswered: u64,
    /// Acquisitions given up for a while: no quorum, or held by another for long.
    pub(crate) refused: u64,
    pub(crate) pauses: u64,
    pub(crate) lingers: u64,
    /// Operations found done by those who took over.
    pub(crate) taken_over: Vec<u64>,
    pub(crate) finished: bool,
}

/// A read in two halves, after which the reader's lease was still valid.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Reading {
    pub(crate) from: Timestamp,
    pub(crate) until: Timestamp,
    pub(crate) is_whole: bool,
}

impl Told {
    /// Acquisitions that began after `since`. Unlike the counters, this excludes older ones that are read late.
    pub(crate) fn acquired_after(&self, since: Timestamp) -> usize {
        self.holds.iter().rev().take_while(|hold| hold.begun > since).count()
    }
}

type Shared = Arc<Mutex<Told>>;

/// One worker: a process, and after a crash the next one in its place.
pub(crate) struct Process {
    job: Job,
    told: Shared,
    running: Option<Running>,
    reserve: bool,
}

struct Running {
    process: KillOnDrop,
    orders: ChildStdin,
    reader: JoinHandle<()>,
}

impl Process {
    pub(crate) fn new(job: Job) -> Self {
        Self { job, told: Shared::default(), running: None, reserve: false }
    }

    /// Starts the process, or one that takes the place of a dead one.
    pub(crate) fn start(&mut self) {
        self.start_with(&[]);
    }

    /// The same, with orders that it knows before it begins to work.
    pub(crate) fn start_with(&mut self, orders: &[&str]) {
        self.spawn();
        self.reserve_work(self.reserve);
        orders.iter().chain(&["start"]).for_each(|order| self.order(order));
    }

    /// Whether this process and its successors slow down before they run out of work.
    pub(crate) fn reserve_work(&mut self, on: bool) {
        self.reserve = on;
        self.order(if on { "reserve" } else { "finish" });
    }

    fn spawn(&mut self) {
        let other = std::env::var_os("REDFENCE_CHAOS_FIRST_WORKER").filter(|_| self.job.worker == 0);
        let program = other.unwrap_or_else(|| std::env::current_exe().expect("a path").into());
        let mut process = KillOnDrop::spawn(
            Command::new(program)
                .env(WORKER, self.job.to_text())
                .stdin(Stdio::piped())
                .stdout(Stdio::piped()),
        )
        .expect("it starts");
        let orders = process.child().stdin.take().expect("piped");
        let lines = BufReader::new(process.child().stdout.take().expect("piped")).lines();
        let told = Arc::clone(&self.told);
        let reader = std::thread::spawn(move || {
            // A process that is killed may leave half a line.
            lines.map_while(Result::ok).for_each(|line| note(&mut lock(&told), &line));
        });
        self.running = Some(Running { process, orders, reader });
    }

    /// SIGKILL. What it had told before is known then.
    pub(crate) fn kill(&mut self) {
        let Some(Running { process, orders, reader }) = self.running.take() else { return };
        drop((process, orders));
        reader.join().expect("lines are understood");
        // It believes nothing any more; when it stopped to is not known.
        if let Some(last) = lock(&self.told).holds.last_mut() {
            last.until = last.until.min(now());
        }
    }

    pub(crate) fn freeze(&self) {
        self.process().freeze();
    }

    pub(crate) fn thaw(&self) {
        self.process().thaw();
    }

    /// Waits until the process stands still.
    pub(crate) fn wait_frozen(&self) {
        wait_until(Duration::from_secs(60), || self.is_frozen());
    }

    /// Whether the process stands still.
    pub(crate) fn is_frozen(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.process.is_frozen())
    }

    /// Whether the process has failed: ended without having finished.
    pub(crate) fn has_failed(&mut self) -> bool {
        let ended = self.running.as_mut().is_some_and(|running| running.process.has_ended());
        // What it told last may still be on its way.
        ended
            && self.running.as_ref().is_some_and(|running| running.reader.is_finished())
            && !self.told().finished
    }

    pub(crate) fn order(&mut self, order: &str) {
        let running = self.running.as_mut().expect("a worker");
        // One that has failed hears nothing any more.
        let _ = writeln!(running.orders, "{order}");
    }

    pub(crate) fn told(&self) -> MutexGuard<'_, Told> {
        lock(&self.told)
    }

    fn process(&self) -> &KillOnDrop {
        &self.running.as_ref().expect("a worker").process
    }
}

fn lock(told: &Shared) -> MutexGuard<'_, Told> {
    told.lock().unwrap_or_else(PoisonError::into_inner)
}

/// On the clock on which workers tell their times: one for all processes of this machine.
pub(crate) fn now() -> Timestamp {
    use redfence::lock::clock::{Clock, SystemClock};
    SystemClock::default().now()
}

fn note(told: &mut Told, line: &str) {
    let (what, rest) = line.split_once(' ').unwrap_or((line, ""));
    let numbers: Vec<u128> = rest.split(' ').filter_map(|word| word.parse().ok()).collect();
    let time = |place: usize| Timestamp::from_micros(numbers.get(place).map_or(0, |&micros| micros as u64));
    match what {
        "won" if numbers.len() == 5 => told.holds.push(Acquisition {
            owner: Owner::from_bits(numbers[0]),
            token: (numbers[1] > 0).then_some(FencingToken::from_wire(numbers[1] as u64)),
            begun: time(2),
            won: time(3),
            until: time(4),
        }),
        "end" if numbers.len() == 1 => {
            if let Some(hold) = told.holds.last_mut() {
                hold.until = hold.until.min(time(0));
            }
        }
        "read" if rest.ends_with('.') => {
            told.reads.push(Reading { from: time(0), until: time(1), is_whole: numbers[2] == numbers[3] });
        }
        "from" => told.taken_over.extend(numbers.first().map(|&first| first as u64)),
        "did" => told.done += 1,
        "lost" => told.lost += 1,
        "fenced" => told.fenced += 1,
        "unanswered" => told.unanswered += 1,
        "refused" => told.refused += 1,
        "pauses" => told.pauses += 1,
        "lingers" => told.lingers += 1,
        "finished" => told.finished = true,
        _ => {}
    }
}
