//! The test's handle to a worker process: it parses the worker's output, and sends commands and signals.

use std::io::{BufRead, BufReader, Write as _};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::JoinHandle;

use redfence_proto::redlock::invariants::Acquisition;
use redfence_proto::{FencingToken, Owner, Timestamp};

use crate::run::DEADLINE;
use crate::support::{KillOnDrop, wait_until};
use crate::worker::{JOB_VAR, Job};

/// The events that a worker and its replacements have reported so far.
#[derive(Clone, Debug, Default)]
pub(crate) struct WorkerReport {
    pub(crate) acquisitions: Vec<Acquisition>,
    pub(crate) reads: Vec<TwoPartRead>,
    pub(crate) done: u64,
    /// How often the lease had ended at the check before the write.
    pub(crate) lost: u64,
    /// How often the store rejected the token.
    pub(crate) fenced: u64,
    /// Requests to the counter that had no answer.
    pub(crate) unanswered: u64,
    /// Acquisitions that failed with a retryable error, such as no quorum or contention.
    pub(crate) refused: u64,
    pub(crate) pauses: u64,
    pub(crate) lingers: u64,
    /// The operation at which each successive process started.
    pub(crate) first_operations: Vec<u64>,
    pub(crate) finished: bool,
}

/// A read in two halves, after which the reader's lease was still valid.
#[derive(Clone, Copy, Debug)]
pub(crate) struct TwoPartRead {
    pub(crate) from: Timestamp,
    pub(crate) until: Timestamp,
    pub(crate) is_whole: bool,
}

impl WorkerReport {
    /// Acquisitions that began after `since`. Unlike the counters, this excludes older ones that are read late.
    pub(crate) fn acquired_after(&self, since: Timestamp) -> usize {
        self.acquisitions.iter().rev().take_while(|hold| hold.begun > since).count()
    }
}

type SharedReport = Arc<Mutex<WorkerReport>>;

/// One worker, whose process is replaced after a kill.
pub(crate) struct WorkerProcess {
    job: Job,
    report: SharedReport,
    running: Option<RunningProcess>,
    reserve: bool,
}

struct RunningProcess {
    process: KillOnDrop,
    commands: ChildStdin,
    reader: JoinHandle<()>,
}

impl WorkerProcess {
    pub(crate) fn new(job: Job) -> Self {
        Self { job, report: SharedReport::default(), running: None, reserve: false }
    }

    /// Starts the process, or the replacement for a killed one.
    pub(crate) fn start(&mut self) {
        self.start_with(&[]);
    }

    /// Like [`start`](Self::start), with commands that take effect before the work begins.
    pub(crate) fn start_with(&mut self, commands: &[&str]) {
        self.spawn();
        self.reserve_work(self.reserve);
        commands.iter().chain(&["start"]).for_each(|command| self.send(command));
    }

    /// Whether this process and its successors slow down before they run out of work.
    pub(crate) fn reserve_work(&mut self, on: bool) {
        self.reserve = on;
        self.send(if on { "reserve" } else { "finish" });
    }

    fn spawn(&mut self) {
        let program = std::env::current_exe().expect("a path");
        let mut process = KillOnDrop::spawn(
            Command::new(program)
                .env(JOB_VAR, self.job.to_text())
                .stdin(Stdio::piped())
                .stdout(Stdio::piped()),
        )
        .expect("it starts");
        let commands = process.child().stdin.take().expect("piped");
        let lines = BufReader::new(process.child().stdout.take().expect("piped")).lines();
        let report = Arc::clone(&self.report);
        let reader = std::thread::spawn(move || {
            // A process that is killed may leave half a line.
            lines.map_while(Result::ok).for_each(|line| record_line(&mut lock(&report), &line));
        });
        self.running = Some(RunningProcess { process, commands, reader });
    }

    /// Sends SIGKILL, and reads the rest of the output.
    pub(crate) fn kill(&mut self) {
        let Some(RunningProcess { process, commands, reader }) = self.running.take() else { return };
        drop((process, commands));
        reader.join().expect("lines are understood");
        // The worker stopped relying on its lease at an unknown time, but no later than now.
        if let Some(last) = lock(&self.report).acquisitions.last_mut() {
            last.until = last.until.min(now());
        }
    }

    pub(crate) fn freeze(&self) {
        self.process().freeze();
    }

    pub(crate) fn thaw(&self) {
        self.process().thaw();
    }

    pub(crate) fn wait_frozen(&self) {
        wait_until(DEADLINE, || self.is_frozen());
    }

    /// Whether SIGSTOP has stopped the process.
    pub(crate) fn is_frozen(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.process.is_frozen())
    }

    /// Whether the process has failed: ended without having finished.
    pub(crate) fn has_failed(&mut self) -> bool {
        let ended = self.running.as_mut().is_some_and(|running| running.process.has_ended());
        // Its last lines may be unread until the reader thread has finished.
        ended
            && self.running.as_ref().is_some_and(|running| running.reader.is_finished())
            && !self.reported().finished
    }

    pub(crate) fn send(&mut self, command: &str) {
        let running = self.running.as_mut().expect("a worker");
        // The write fails if the worker has exited.
        let _ = writeln!(running.commands, "{command}");
    }

    pub(crate) fn reported(&self) -> MutexGuard<'_, WorkerReport> {
        lock(&self.report)
    }

    fn process(&self) -> &KillOnDrop {
        &self.running.as_ref().expect("a worker").process
    }
}

fn lock(report: &SharedReport) -> MutexGuard<'_, WorkerReport> {
    report.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads the clock that the workers use, which all processes of this machine share.
pub(crate) fn now() -> Timestamp {
    use redfence::lock::clock::{Clock, SystemClock};
    SystemClock::default().now()
}

fn record_line(report: &mut WorkerReport, line: &str) {
    let (event, rest) = line.split_once(' ').unwrap_or((line, ""));
    let numbers: Vec<u128> = rest.split(' ').filter_map(|word| word.parse().ok()).collect();
    let time = |index: usize| Timestamp::from_micros(numbers.get(index).map_or(0, |&micros| micros as u64));
    match event {
        "won" if numbers.len() == 5 => report.acquisitions.push(Acquisition {
            owner: Owner::from_bits(numbers[0]),
            token: (numbers[1] > 0).then_some(FencingToken::from_wire(numbers[1] as u64)),
            begun: time(2),
            won: time(3),
            until: time(4),
        }),
        "end" if numbers.len() == 1 => {
            if let Some(hold) = report.acquisitions.last_mut() {
                hold.until = hold.until.min(time(0));
            }
        }
        "read" if rest.ends_with('.') => {
            report.reads.push(TwoPartRead {
                from: time(0),
                until: time(1),
                is_whole: numbers[2] == numbers[3],
            });
        }
        "from" => report.first_operations.extend(numbers.first().map(|&first| first as u64)),
        "did" => report.done += 1,
        "lost" => report.lost += 1,
        "fenced" => report.fenced += 1,
        "unanswered" => report.unanswered += 1,
        "refused" => report.refused += 1,
        "pauses" => report.pauses += 1,
        "lingers" => report.lingers += 1,
        "finished" => report.finished = true,
        _ => {}
    }
}
