//! For scenarios with a real deadline, which a stall of the whole machine makes inconclusive.

use std::time::Duration;

use crate::support::Stopwatch;

const MAX_RUNS: usize = 5;

/// Repeats the scenario while a measured stall makes its result `inconclusive`. The caller must check the
/// result, which is that of the last run even if it was inconclusive.
pub(crate) fn repeat_until_conclusive<T>(
    mut scenario: impl FnMut() -> T,
    inconclusive: impl Fn(&T) -> bool,
) -> T {
    for _ in 1..MAX_RUNS {
        let result = scenario();
        if !inconclusive(&result) {
            return result;
        }
        eprintln!("the machine stalled; setting the scenario up again");
    }
    scenario()
}

/// The result of `work`, and whether this process stalled for longer than `limit` meanwhile.
pub(crate) fn with_stall_detection<T: Send>(limit: Duration, work: impl FnOnce() -> T + Send) -> (T, bool) {
    std::thread::scope(|scope| {
        let (mut stopwatch, mut stalled) = (Stopwatch::start(), false);
        let work = scope.spawn(work);
        loop {
            let finished = work.is_finished();
            stalled |= std::mem::replace(&mut stopwatch, Stopwatch::start()).elapsed() > limit;
            if finished {
                return (work.join().expect("the work does not panic"), stalled);
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    })
}
