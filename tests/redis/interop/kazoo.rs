//! kazoo's lock and redfence on the same ZooKeeper path.

use std::assert_matches;
use std::process::Command;

use redfence::DistributedLock;
use redfence::lock::error::AcquireError;
use redfence::lock::{LockState, Overview};

use super::TTL;
use super::clients::{ForeignLock, install_path};
use super::support::{SHORT_DEADLINE, ZooKeeperEnsemble, live, require_zookeeper};

fn require() -> Result<(), String> {
    require_zookeeper()?;
    match python().args(["-c", "import kazoo"]).output() {
        Ok(output) if output.status.success() => Ok(()),
        _ => Err("kazoo is not installed: run scripts/test all once".to_owned()),
    }
}

fn python() -> Command {
    Command::new(install_path("venv/bin/python"))
}

#[live(multi_thread, needs = require)]
async fn exclusion_is_mutual_with_a_pattern() {
    let server = ZooKeeperEnsemble::start(1);
    let hosts = server.connect_string();
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/redis/interop/kazoo_lock.py");
    let kazoo = |patterns: &[&str]| {
        ForeignLock::try_acquire(python().args([script, &hosts, "/redfence/job"]).args(patterns))
    };
    let locks = DistributedLock::builder()
        .zookeeper(&hosts)
        .ttl(TTL)
        .node_timeout(SHORT_DEADLINE)
        .build()
        .expect("a lock");

    let theirs = kazoo(&[]).expect("a free lock");
    let overview = Overview::of(&locks.inspect("job").await.expect("a name"), locks.quorum());
    assert_eq!((overview.state, overview.holder.as_ref()), (LockState::Held, Some(&theirs.value)));
    assert_matches!(locks.try_acquire("job").await, Err(AcquireError::Contended { .. }));
    theirs.release();

    let ours = locks.try_acquire("job").await.expect("a free lock");
    kazoo(&[]).expect("by default, kazoo ignores other clients").release();
    assert!(kazoo(&["-"]).is_none(), "a second holder");
    ours.release().await;
    kazoo(&["-"]).expect("a free lock").release();
}
