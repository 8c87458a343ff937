//! Three machines have the same schedule, and start a short job one after another. Only the first runs it.
//!
//! `cargo run --example scheduled_job` needs no server: the Redis nodes run inside this process.

use std::error::Error;
use std::time::Duration;

use redfence::node::EmbeddedCluster;
use redfence::{AcquireError, DistributedLock, RunError};

/// Longer than the machines' start times differ, and shorter than the period of the schedule.
const MIN_HOLD: Duration = Duration::from_mins(10);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let cluster = EmbeddedCluster::start(3).await?;
    let mut runs = 0;
    for machine in 1..=3 {
        let locks =
            DistributedLock::builder().nodes(cluster.urls()).node_timeout(Duration::from_secs(5)).build()?;
        let once = locks.lock("daily-report").timeout(Duration::ZERO).min_hold(MIN_HOLD);
        match once.run(|_lease| async { println!("machine {machine} sends the report") }).await {
            Ok(()) => runs += 1,
            Err(RunError::Acquire(AcquireError::Contended { .. })) => println!("machine {machine} skips it"),
            Err(error) => return Err(error.into()),
        }
    }
    assert_eq!(runs, 1);
    Ok(())
}

#[test]
fn the_job_runs_once() -> Result<(), Box<dyn Error>> {
    main()
}
