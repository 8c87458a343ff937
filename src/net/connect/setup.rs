//! The steps of connecting that can be slow although the server is healthy.
//!
//! Under the request timeout, a slow name service would make a healthy server unreachable. Each step
//! therefore has its own time limit, and pauses the timeouts of the callers that wait for the connection.

use std::collections::BTreeSet;
use std::io;
use std::mem::DropGuard;
use std::pin::pin;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use tokio::time::error::Elapsed;
use tokio::time::timeout;

use crate::lease::clock::Clock;
use crate::proto::Timestamp;
use crate::sync::Mutex;

/// The minimum timeout for each step, and for the rest of one attempt to connect.
pub(crate) const SETUP_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum time that steps add to a caller's timeout.
const MAX_EXTENSION: Duration = Duration::from_secs(30);

/// A step that is shorter than this is not reported as the cause of a timeout.
const SLOW_THRESHOLD: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Step {
    Lookup,
    Tls,
    Credentials,
}

/// A step, and its host or address.
type StepId = (Step, String);

#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) limit: Duration,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The unfinished steps with their start times, oldest first.
    running: Vec<(StepId, Timestamp)>,
    /// Steps that do not extend a timeout. They failed slowly last time, or they are handshakes with a server
    /// that is known to be quick, and that is therefore down if it takes long.
    suspect: BTreeSet<StepId>,
    /// The total time during which a step that is not suspect was running, as of `updated_at`.
    extension: Duration,
    updated_at: Option<Timestamp>,
}

impl State {
    fn pauses_timeouts(&self) -> bool {
        self.running.iter().any(|(step_id, _)| !self.suspect.contains(step_id))
    }
}

impl Setup {
    /// `request_timeout` raises the limit of a step.
    pub(super) fn new(request_timeout: Duration, clock: Arc<dyn Clock>) -> Self {
        Self { limit: request_timeout.max(SETUP_TIMEOUT), clock, state: Mutex::default() }
    }

    /// The state, with its extension up to date. Every change must go through this.
    fn updated_state(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        let now = self.clock.now();
        let previous_update = state.updated_at.replace(now);
        if let Some(since) = previous_update
            && state.pauses_timeouts()
        {
            state.extension += now.since(since);
        }
        state
    }

    pub(crate) async fn step<T>(
        &self,
        step: Step,
        subject: &str,
        work: impl Future<Output = io::Result<T>>,
    ) -> io::Result<T> {
        let step_id = (step, subject.to_owned());
        let started = self.clock.now();
        self.updated_state().running.push((step_id.clone(), started));
        let _running = DropGuard::new((step_id.clone(), started), |ended| {
            let mut state = self.updated_state();
            if let Some(index) = state.running.iter().position(|entry| *entry == ended) {
                state.running.remove(index);
            }
        });
        let result = timeout(self.limit, work).await;
        let is_quick = self.clock.now().since(started) < SLOW_THRESHOLD;
        let has_failed = !matches!(result, Ok(Ok(_)));
        let is_suspect = result.is_err() || if is_quick { step == Step::Tls } else { has_failed };
        if is_suspect {
            self.updated_state().suspect.insert(step_id.clone());
        } else {
            self.updated_state().suspect.remove(&step_id);
        }
        let timeout_message = || format!("{} took over {:?}", describe(&step_id), self.limit);
        result.unwrap_or_else(|_| Err(io::Error::new(io::ErrorKind::TimedOut, timeout_message())))
    }

    /// A timeout that is paused while a step runs.
    pub(crate) async fn timeout<T>(
        &self,
        limit: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, Elapsed> {
        let extension = || self.updated_state().extension;
        let mut work = pin!(work);
        let before = extension();
        let mut waited = Duration::ZERO;
        let mut remaining = limit;
        loop {
            let span = remaining.max(limit / 8);
            let result = timeout(span, &mut work).await;
            waited = waited.saturating_add(span);
            remaining = limit.saturating_add(MAX_EXTENSION.min(extension() - before)).saturating_sub(waited);
            if result.is_ok() || remaining.is_zero() {
                return result;
            }
        }
    }

    /// Whether [`timeout`](Self::timeout) is paused now.
    pub(crate) fn pauses_timeouts(&self) -> bool {
        self.state.lock().pauses_timeouts()
    }

    pub(super) fn is_running(&self, step: Step) -> bool {
        self.state.lock().running.iter().any(|((running, _), _)| *running == step)
    }

    /// Names the step that is slow, if there is one.
    pub(crate) fn slow_step(&self) -> Option<String> {
        let state = self.state.lock();
        let (step_id, _) =
            state.running.first().filter(|(_, since)| self.clock.now().since(*since) >= SLOW_THRESHOLD)?;
        Some(format!("{} has not finished", describe(step_id)))
    }

    /// Names the step that is running for this host, even if it has only just started.
    #[cfg(feature = "zookeeper")]
    pub(crate) fn pending_for(&self, host: &str) -> Option<String> {
        let state = self.state.lock();
        let (step_id, _) = state.running.iter().find(|((_, subject), _)| subject == host)?;
        Some(format!("{} has not finished", describe(step_id)))
    }

    /// Appends the slow step, if there is one, to the message of a timeout.
    pub(crate) fn explain(&self, timeout: String) -> String {
        self.slow_step().map(|step| format!("{timeout}: {step}")).unwrap_or(timeout)
    }
}

fn describe((step, subject): &StepId) -> String {
    match step {
        Step::Lookup => format!("the name lookup of {subject}"),
        Step::Tls => format!("the TLS handshake with {subject}"),
        Step::Credentials => format!("the credentials provider's call for {subject}"),
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;
    use crate::lease::clock::RuntimeClock;

    const SECOND: Duration = Duration::from_secs(1);

    /// Runs a step that takes `seconds`, under a timeout of one second.
    async fn run_step(setup: &Setup, step: Step, seconds: u32) -> Result<io::Result<()>, Elapsed> {
        setup.timeout(SECOND, setup.step(step, "host", tokio::time::sleep(SECOND * seconds).map(Ok))).await
    }

    #[tokio::test(start_paused = true)]
    async fn a_step_extends_a_wait_until_it_has_timed_out() {
        let setup = Setup::new(SECOND, RuntimeClock::start());
        run_step(&setup, Step::Lookup, 5).await.unwrap().unwrap();
        let error = run_step(&setup, Step::Lookup, 60).await.unwrap().unwrap_err();
        assert_eq!(error.to_string(), "the name lookup of host took over 10s");
        run_step(&setup, Step::Lookup, 5).await.unwrap_err();
        run_step(&setup, Step::Lookup, 0).await.unwrap().unwrap();
        run_step(&setup, Step::Lookup, 5).await.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn a_server_whose_handshake_was_quick_is_not_waited_for() {
        let setup = Setup::new(SECOND, RuntimeClock::start());
        for seconds in [5, 5, 0] {
            run_step(&setup, Step::Tls, seconds).await.unwrap().unwrap();
        }
        run_step(&setup, Step::Tls, 5).await.unwrap_err();
    }

    #[tokio::test(start_paused = true)]
    async fn endless_steps_extend_a_wait_by_a_bounded_time() {
        let setup = Setup::new(SECOND, RuntimeClock::start());
        let endless = async { while run_step(&setup, Step::Lookup, 5).await.is_ok() {} };
        setup.timeout(SECOND, endless).await.unwrap_err();
        assert_eq!(setup.clock.now().since(Timestamp::ORIGIN), SECOND + MAX_EXTENSION);
    }
}
