//! The roles of this binary as a child process, which a test kills or freezes.

use std::sync::Once;
use std::time::Duration;

use redfence::DistributedLock;

use crate::live::support::{ChildProcess, SHORT_DEADLINE};

const ROLE_VAR: &str = "REDFENCE_LIVE_CHILD";
const NODES_VAR: &str = "REDFENCE_LIVE_NODES";

/// If the environment names a role, runs it and exits the process.
pub(crate) fn run_if_child() {
    let Ok(role) = std::env::var(ROLE_VAR) else { return };
    let nodes = std::env::var(NODES_VAR).expect("the test names the nodes");
    let locks = DistributedLock::builder().nodes(nodes.split(',')).node_timeout(Duration::from_secs(5));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    let runtime = runtime.expect("a runtime");
    runtime.block_on(async {
        match role.as_str() {
            "locker" => lock_for_ever(&locks.build().expect("a lock")).await,
            "holder" => hold(&locks.build().expect("a lock")).await,
            other => panic!("no such role: {other}"),
        }
    });
    std::process::exit(0);
}

/// Acquires and releases locks in a tight loop.
async fn lock_for_ever(locks: &DistributedLock) {
    println!("starts");
    let first_grant = Once::new();
    for i in 0..u64::MAX {
        let name = format!("resource {}", i % 3);
        let Ok(guard) = locks.lock(&name).ttl(Duration::from_secs(2)).try_acquire().await else { continue };
        first_grant.call_once(|| println!("locks"));
        if i % 2 == 0 {
            let _ = guard.extend(Duration::from_secs(3)).await;
        }
        guard.release().await;
    }
}

/// Holds a lock with automatic extension, and reports for each line of stdin whether it is still held.
async fn hold(locks: &DistributedLock) {
    let ttl = Duration::from_secs(1);
    let guard = locks
        .lock("held")
        .ttl(ttl)
        .timeout(SHORT_DEADLINE)
        .auto_extend(true)
        .acquire()
        .await
        .expect("the lock");
    println!("holds");
    ChildProcess::answer_for(&guard);
}

/// Starts a child that acquires and releases locks until it is killed. It prints `locks` at its first grant.
pub(crate) fn locker(nodes: &[String]) -> ChildProcess {
    start("locker", nodes, "starts")
}

/// Starts a child that holds the lock `held` with a TTL of one second, and extends it.
pub(crate) fn holder(nodes: &[String]) -> ChildProcess {
    start("holder", nodes, "holds")
}

fn start(role: &str, nodes: &[String], first_line: &str) -> ChildProcess {
    let mut child = ChildProcess::start(&[(ROLE_VAR, role), (NODES_VAR, &nodes.join(","))]);
    assert_eq!(child.next_line(), first_line);
    child
}
