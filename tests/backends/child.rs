//! What this binary does as another process, which a test kills or freezes.

use redfence::DistributedLock;

use crate::backends::inputs::Inputs;
use crate::backends::service::{Kind, NAME, SHORT_TTL, SOON, Service};
use crate::backends::support::ChildProcess;

const ROLE: &str = "REDFENCE_BACKENDS_CHILD";
const KIND: &str = "REDFENCE_BACKENDS_KIND";
const AT: &str = "REDFENCE_BACKENDS_AT";

/// Plays the role in the environment, if there is one, and does not return then.
pub(crate) fn play() {
    let Ok(role) = std::env::var(ROLE) else { return };
    let name = std::env::var(KIND).expect("the test names the kind");
    let kind = Kind::ALL.into_iter().find(|kind| kind.name() == name).expect("a known kind");
    let at: Vec<_> =
        std::env::var(AT).expect("the test names the place").split(',').map(str::to_owned).collect();
    let (locks, inputs) = Inputs::of(kind.builder(&at).ttl(SHORT_TTL));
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

/// Waits for the lock, for ever, and says what came of it.
async fn wait(locks: &DistributedLock, inputs: &Inputs) {
    let waiting = tokio::spawn(locks.lock(NAME).acquire());
    inputs.until_queued().await;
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

/// Holds the lock, and says at each line whether it does.
async fn hold(locks: &DistributedLock, extend: bool) {
    let guard = locks.lock(NAME).timeout(SOON).auto_extend(extend).acquire().await.expect("the lock");
    println!("holds {}", guard.token().map_or(0, redfence::FencingToken::get));
    ChildProcess::answer_for(&guard);
}

/// One that waits in the queue.
pub(crate) fn waiter(service: &Service) -> ChildProcess {
    let mut child = start("waiter", service);
    assert_eq!(child.next_line(), "waits");
    child
}

/// One that holds the lock, with or without extending it; and its token.
pub(crate) fn holder(service: &Service, extend: bool) -> (ChildProcess, u64) {
    let mut child = start(if extend { "extender" } else { "holder" }, service);
    let line = child.next_line();
    let token = line.strip_prefix("holds ").and_then(|token| token.parse().ok());
    (child, token.unwrap_or_else(|| panic!("not a holder: {line}")))
}

fn start(role: &str, service: &Service) -> ChildProcess {
    ChildProcess::start(&[(ROLE, role), (KIND, service.kind().name()), (AT, &service.addresses().join(","))])
}
