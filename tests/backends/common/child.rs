//! The roles of this binary as a child process, which a test kills or freezes.

use redfence::DistributedLock;

use crate::backends::inputs::InputRecorder;
use crate::backends::service::{NAME, SHORT_TTL, Service, ServiceKind};
use crate::backends::support::{ChildProcess, SHORT_DEADLINE};

const ROLE_VAR: &str = "REDFENCE_BACKENDS_CHILD";
const KIND_VAR: &str = "REDFENCE_BACKENDS_KIND";
const ADDRESSES_VAR: &str = "REDFENCE_BACKENDS_AT";

/// If the environment names a role, runs it and exits the process.
pub(crate) fn run_if_child() {
    let Ok(role) = std::env::var(ROLE_VAR) else { return };
    let name = std::env::var(KIND_VAR).expect("the test names the kind");
    let kind = ServiceKind::ALL.into_iter().find(|kind| kind.name() == name).expect("a known kind");
    let addresses: Vec<_> = std::env::var(ADDRESSES_VAR)
        .expect("the test names the addresses")
        .split(',')
        .map(str::to_owned)
        .collect();
    let (locks, inputs) = InputRecorder::build_client(kind.builder(&addresses).ttl(SHORT_TTL));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).enable_all().build();
    runtime.expect("a runtime").block_on(async {
        match role.as_str() {
            "waiter" => wait(&locks, &inputs).await,
            "holder" => hold(&locks, false).await,
            "extender" => hold(&locks, true).await,
            other => panic!("no such role: {other}"),
        }
    });
    std::process::exit(0);
}

/// Waits for the lock without a timeout, and prints the outcome.
async fn wait(locks: &DistributedLock, inputs: &InputRecorder) {
    let waiting = tokio::spawn(locks.lock(NAME).acquire());
    inputs.wait_until_queued().await;
    println!("waits");
    match waiting.await.expect("no panic") {
        Ok(guard) => {
            let owner = guard.owner();
            guard.release().await;
            println!("acquired {owner}");
        }
        Err(error) => println!("failed {error}"),
    }
}

/// Acquires the lock, and reports for each line of stdin whether it is still held.
async fn hold(locks: &DistributedLock, extend: bool) {
    let guard =
        locks.lock(NAME).timeout(SHORT_DEADLINE).auto_extend(extend).acquire().await.expect("the lock");
    println!("holds {}", guard.token().map_or(0, redfence::FencingToken::get));
    ChildProcess::answer_for(&guard);
}

/// Starts a child that waits in the queue.
pub(crate) fn waiter(service: &Service) -> ChildProcess {
    let mut child = start("waiter", service);
    assert_eq!(child.next_line(), "waits");
    child
}

/// Starts a child that holds the lock, and returns it with its token.
pub(crate) fn holder(service: &Service, extend: bool) -> (ChildProcess, u64) {
    let mut child = start(if extend { "extender" } else { "holder" }, service);
    let line = child.next_line();
    let token = line.strip_prefix("holds ").and_then(|token| token.parse().ok());
    (child, token.unwrap_or_else(|| panic!("not a holder: {line}")))
}

fn start(role: &str, service: &Service) -> ChildProcess {
    ChildProcess::start(&[
        (ROLE_VAR, role),
        (KIND_VAR, service.kind().name()),
        (ADDRESSES_VAR, &service.addresses().join(",")),
    ])
}
