//! The program in the README, with its ports and its file as parameters. A test compares the two.

use redfence::DistributedLock;
use redfence::memory::{SharedMemory, SqliteStore, Strategy};

#[tokio::main]
pub(super) async fn run(ports: [u16; 3], file: &str) -> Result<(), Box<dyn std::error::Error>> {
    let nodes = ports.map(|port| format!("redis://127.0.0.1:{port}"));
    let locks = DistributedLock::builder().nodes(nodes).build()?;
    let memory = SharedMemory::new(SqliteStore::open(file).await?).with_locks(locks);

    // Takes the lock, then reads and writes with its fencing token.
    let visits = memory.json::<u64>("visits").strategy(Strategy::Locked);
    println!("{}", visits.update(|count| count.unwrap_or(0) + 1).await?);
    Ok(())
}
