//! A test that is reported as ignored, with the reason, if a server that it needs is missing.
//!
//! With `REDFENCE_REQUIRE_LIVE=1`, such a test fails instead, so that a full run cannot pass by skipping.

use std::any::Any;
use std::pin::Pin;
use std::sync::mpsc::{RecvTimeoutError, sync_channel};
use std::time::Duration;

use libtest_mimic::{Completion, Failed, Trial};

use super::require_redis;
use crate::waiting::DEADLINE;

/// The return type of a test function: `()`, or a `Result` so that it can use `?`.
pub trait TestOutcome {
    fn outcome(self) -> Result<(), String>;
}

impl TestOutcome for () {
    fn outcome(self) -> Result<(), String> {
        Ok(())
    }
}

impl<E: std::fmt::Debug> TestOutcome for Result<(), E> {
    fn outcome(self) -> Result<(), String> {
        self.map_err(|error| format!("{error:?}"))
    }
}

/// A test that runs in real time, with its prerequisites and time limit. [`live`](crate::live) makes one.
pub struct Live {
    name: String,
    prerequisite: Box<dyn Fn() -> Result<(), String> + Send>,
    optional_prerequisite: fn() -> Result<(), String>,
    limit: Duration,
    long: bool,
    body: Box<dyn FnOnce() -> Result<(), String> + Send>,
}

impl Live {
    pub fn sync<V: TestOutcome>(name: &str, test: impl FnOnce() -> V + Send + 'static) -> Self {
        Self {
            name: name.into(),
            prerequisite: Box::new(require_redis),
            optional_prerequisite: || Ok(()),
            // Longer than any working test takes on two busy cores.
            limit: DEADLINE * 5,
            long: false,
            body: Box::new(|| test().outcome()),
        }
    }

    /// An async test on a current-thread runtime, where background tasks run only while the test awaits.
    pub fn current_thread<V: TestOutcome, F: Future<Output = V>>(
        name: &str,
        test: impl FnOnce() -> F + Send + 'static,
    ) -> Self {
        Self::on_runtime(name, tokio::runtime::Builder::new_current_thread, test)
    }

    /// An async test on a runtime with two worker threads.
    pub fn multi_thread<V: TestOutcome, F: Future<Output = V>>(
        name: &str,
        test: impl FnOnce() -> F + Send + 'static,
    ) -> Self {
        let two_workers = || {
            let mut builder = tokio::runtime::Builder::new_multi_thread();
            builder.worker_threads(2);
            builder
        };
        Self::on_runtime(name, two_workers, test)
    }

    fn on_runtime<V: TestOutcome, F: Future<Output = V>>(
        name: &str,
        runtime: impl FnOnce() -> tokio::runtime::Builder + Send + 'static,
        test: impl FnOnce() -> F + Send + 'static,
    ) -> Self {
        Self::sync(name, move || run_on(runtime(), Box::pin(async move { test().await.outcome() })))
    }

    /// Replaces the default prerequisite, which is a Redis server.
    pub fn needs(mut self, prerequisite: impl Fn() -> Result<(), String> + Send + 'static) -> Self {
        self.prerequisite = Box::new(prerequisite);
        self
    }

    /// Adds a prerequisite that not every machine can meet. Without it the test is ignored, even with
    /// `REDFENCE_REQUIRE_LIVE=1`.
    pub fn where_possible(mut self, optional_prerequisite: fn() -> Result<(), String>) -> Self {
        self.optional_prerequisite = optional_prerequisite;
        self
    }

    /// Moves a row of a table to the release tier, as `#[ignore = "long"]` does for a function.
    pub fn long(mut self) -> Self {
        self.long = true;
        self
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// Replaces the default time limit of five minutes.
    pub fn within(mut self, limit: Duration) -> Self {
        self.limit = limit;
        self
    }

    /// nextest reads ignored tests from the listing. It would count a test that skips itself at run
    /// time as passed.
    pub(crate) fn into_trial(self, listing: bool) -> Trial {
        let ignored = self.long || listing && matches!(self.skip_reason(), Ok(Some(_)));
        Trial::ignorable_test(self.name.clone(), move || self.run()).with_ignored_flag(ignored)
    }

    fn run(self) -> Result<Completion, Failed> {
        match self.skip_reason()? {
            Some(reason) => Ok(Completion::ignored_with(reason)),
            None => self.run_body().map(|()| Completion::Completed).map_err(Failed::from),
        }
    }

    /// Why the test cannot run here. Fails if it is required to run.
    fn skip_reason(&self) -> Result<Option<String>, Failed> {
        match (self.prerequisite)() {
            Err(reason) if live_required() => {
                Err(format!("REDFENCE_REQUIRE_LIVE is set, but {reason}").into())
            }
            Err(reason) => Ok(Some(reason)),
            Ok(()) => Ok((self.optional_prerequisite)().err()),
        }
    }

    /// Runs the test on its own thread, so that the runner can abandon it if it hangs.
    fn run_body(self) -> Result<(), String> {
        let (sender, receiver) = sync_channel(1);
        let body = self.body;
        std::thread::Builder::new()
            .name(self.name)
            .spawn(move || {
                let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(body));
                let _ = sender.send(outcome.unwrap_or_else(|panic| Err(panic_message(&*panic))));
            })
            .map_err(|error| format!("no thread: {error}"))?;
        match receiver.recv_timeout(self.limit) {
            Ok(outcome) => outcome,
            Err(RecvTimeoutError::Timeout) => Err(format!("still running after {:?}", self.limit)),
            Err(RecvTimeoutError::Disconnected) => Err("the thread of the test is gone".into()),
        }
    }
}

/// Takes a boxed future, so that `block_on` is compiled once instead of once for each test.
fn run_on(
    mut runtime: tokio::runtime::Builder,
    test: Pin<Box<dyn Future<Output = Result<(), String>> + '_>>,
) -> Result<(), String> {
    let runtime = runtime.enable_all().build().map_err(|error| format!("no runtime: {error}"))?;
    let outcome = runtime.block_on(test);
    runtime.shutdown_timeout(Duration::from_secs(1));
    outcome
}

/// Whether a missing server is a failure.
pub fn live_required() -> bool {
    std::env::var_os("REDFENCE_REQUIRE_LIVE").is_some_and(|value| value == "1")
}

/// Returns `short`, or `long` with `REDFENCE_SOAK=1`. It sets the length of a test, never whether it runs.
pub fn soak<T>(short: T, long: T) -> T {
    if std::env::var_os("REDFENCE_SOAK").is_some_and(|value| value == "1") { long } else { short }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned()).unwrap_or_else(|| "a panic without text".into())
}
