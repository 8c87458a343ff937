//! The instructions that a Redis server executes per operation, counted by Callgrind.
//! Unlike times, they hardly depend on the load of the machine.

use std::fs;
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::time::Duration;

use redfence::DistributedLock;
use redfence::memory::{Idempotency, KeyedWrite, Put, REMEMBERED, RedisStore, SharedMemory, Store, Strategy};
use tempfile::TempDir;

use crate::support::{DEADLINE, KillOnDrop, Options, Port, redis_binary, wait_until};

const TIMEOUT: Duration = Duration::from_secs(60);
const UPDATES: u64 = 250;
/// Enough for several sweeps of the index.
const PAIRS: u64 = 2_000;

pub(crate) fn report() {
    if Command::new("valgrind").arg("--version").output().is_err() {
        return println!("\nno instruction counts: install valgrind");
    }
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(updates());
    runtime.block_on(pairs());
}

async fn updates() {
    println!("\nThousand instructions of the store per update:\n");
    println!("| update | first {UPDATES} | full history |\n|---|---|---|");
    let (server, node) = (ProfiledServer::start(), Options::new().append_only(false).start());
    let store = RedisStore::open_within(&format!("{}?trust_settings=yes", server.url()), "memory:", TIMEOUT)
        .await
        .expect("a store");
    let memory = SharedMemory::new(store.clone()).with_locks(locks(node.url()));
    let work = |_| async { Ok::<_, !>(b"value".to_vec()) };
    memory.update("warm-up", Strategy::Locked, work).await.expect("an update");
    for strategy in [Strategy::Optimistic, Strategy::Locked] {
        update_row(&server, strategy.name(), async |_| {
            memory.update(strategy.name(), strategy, work).await.expect("an update");
        })
        .await;
    }
    // The requests of `redfence serve` for a read and a conditional write that waits for no priority.
    update_row(&server, "with a receipt", async |version| {
        store.read("keyed", None).await.expect("a read");
        let mut put = Put::set("keyed", b"value").keeping().expecting(version);
        put.yields = true;
        let written = Idempotency::new(version.to_string(), "request").commit(&store, put).await;
        assert_eq!(written.expect("a write"), KeyedWrite::Applied { version: version + 1 });
    })
    .await;
}

/// `update` receives the current version of its key.
async fn update_row(server: &ProfiledServer, name: &str, update: impl AsyncFn(u64)) {
    let full = REMEMBERED as u64;
    let first = server.kilo_instructions(0, UPDATES, &update).await;
    server.kilo_instructions(UPDATES, full, &update).await;
    println!("| {name} | {first} | {} |", server.kilo_instructions(full, full + UPDATES, &update).await);
}

async fn pairs() {
    println!("\nThousand instructions of a node per acquire and release:\n");
    println!("| other leases | instructions |\n|---|---|");
    let server = ProfiledServer::start();
    let (locks, mut held) = (locks(server.url()), Vec::new());
    let pair = async |_| {
        locks.try_acquire("job").await.expect("a free lock").release().await;
    };
    for others in [0, 100] {
        while held.len() < others {
            held.push(locks.try_acquire(&format!("agent/{}", held.len())).await.expect("a free lock"));
        }
        server.kilo_instructions(0, PAIRS, &pair).await;
        println!("| {others} | {} |", server.kilo_instructions(0, PAIRS, &pair).await);
    }
}

/// A client whose leases need no extension during a measurement.
fn locks(url: String) -> DistributedLock {
    let builder = DistributedLock::builder().nodes([url]).allow_weak_quorum(true);
    builder.ttl(TIMEOUT * 30).node_timeout(TIMEOUT).build().expect("a lock")
}

/// A server under Callgrind, which writes its count to a new file at every `ECHO`.
struct ProfiledServer {
    _process: KillOnDrop,
    port: Port,
    folder: TempDir,
}

impl ProfiledServer {
    fn start() -> Self {
        let (port, folder) = (Port::reserve(), TempDir::new().expect("a folder"));
        let mut command = Command::new("valgrind");
        command.args(["-q", "--tool=callgrind", "--dump-before=echoCommand"]);
        command.arg(format!("--callgrind-out-file={}/count", folder.path().display()));
        command.arg(redis_binary()).arg("--dir").arg(folder.path());
        command.args([
            "--bind",
            "127.0.0.1",
            "--port",
            &port.number().to_string(),
            "--save",
            "",
            "--hz",
            "1",
        ]);
        let process = KillOnDrop::spawn(command.stdout(Stdio::null())).expect("valgrind");
        wait_until(DEADLINE, || TcpStream::connect(port.addr()).is_ok());
        Self { _process: process, port, folder }
    }

    fn url(&self) -> String {
        format!("redis://{}", self.port.addr())
    }

    /// Calls `operation` with each of `from..to`, and returns thousands of instructions per call.
    async fn kilo_instructions(&self, from: u64, to: u64, operation: &impl AsyncFn(u64)) -> u64 {
        self.take_count();
        for number in from..to {
            operation(number).await;
        }
        (self.take_count() / (to - from) + 500) / 1000
    }

    /// Returns the instructions since the previous call.
    fn take_count(&self) -> u64 {
        let mut client = redis::Client::open(self.url()).expect("a URL");
        redis::cmd("ECHO").arg("").exec(&mut client).expect("a reply");
        let mut files = fs::read_dir(&self.folder).expect("the folder").flatten().map(|file| file.path());
        let file =
            files.find(|file| file.extension().is_some()).expect("a server with the symbol echoCommand");
        let dump = fs::read_to_string(&file).expect("a dump");
        fs::remove_file(file).expect("a removable dump");
        dump.lines().find_map(|line| line.strip_prefix("summary: ")?.parse().ok()).expect("a count")
    }
}
