//! The `main` of a program whose tests have the attribute `live`.

use libtest_mimic::{Arguments, Conclusion};

use crate::registry::registered;

/// Runs the registered tests with the arguments and summary line of `cargo test`, and exits the process.
pub fn run_live() -> ! {
    conclude_live().exit()
}

/// Like [`run_live`], but runs `threads` tests at a time by default. For tests that mostly wait for servers.
pub fn run_live_at_once(threads: usize) -> ! {
    let mut arguments = Arguments::from_args();
    arguments.test_threads.get_or_insert(threads);
    run_tests(&arguments).exit()
}

/// Like [`run_live`], but returns the result instead of exiting.
pub fn conclude_live() -> Conclusion {
    run_tests(&Arguments::from_args())
}

fn run_tests(arguments: &Arguments) -> Conclusion {
    let tests = registered().into_iter();
    libtest_mimic::run(arguments, tests.map(|test| test.into_trial(arguments.list)).collect())
}
