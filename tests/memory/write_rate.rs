//! Measures each store's write rate.

use std::assert_matches;

use redfence::memory::{Change, Written};

use crate::case::fence;
use crate::fixture::{Fixture, StoreKind};
use crate::support::{Stopwatch, live};

const WRITES: u64 = 1000;

/// The data is on a memory file system, so the disk's speed does not count.
#[live(multi_thread, on = StoreKind::ALL)]
#[ignore = "long: a measurement"]
async fn sequential_fenced_writes_are_timed(kind: StoreKind) {
    let fixture = Fixture::start(kind).await;
    let store = fixture.open().await;
    let fence = fence(1);
    let stopwatch = Stopwatch::start();
    for version in 0..WRITES {
        let change = Change::set(b"a value of some length").under(&fence).expecting(version);
        let done = store.write("k", change).await;
        assert_matches!(done, Ok(Written::Applied { .. }));
    }
    let rate = WRITES as f64 / stopwatch.elapsed().as_secs_f64();
    println!("{}: {rate:.0} writes per second", kind.name());
}
