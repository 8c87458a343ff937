//! A real `redis-server` on loopback, which a test can freeze, kill and restart.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tempfile::TempDir;

use super::clock::ShiftedClock;
use super::reaper::{self, KillOnDrop};
use super::{Port, scratch_folder};
use crate::Certificates;
use crate::redis_binary::{major_version, redis_binary};
use crate::waiting::{DEADLINE, Deadline, wait_until};

/// Settings that Redis 6 rejects. They are left out of its configuration.
const REDIS_7_SETTINGS: [&str; 3] = ["enable-debug-command", "latency-tracking", "cluster-port"];

/// A server's configuration. By default it fsyncs every write before replying, evicts nothing, and takes no
/// snapshots.
#[derive(Clone, Debug)]
pub struct Options {
    config: BTreeMap<String, String>,
    password: Option<String>,
    users: Vec<String>,
    unix_socket: bool,
    tls: bool,
    cluster: bool,
    own_clock: bool,
    parent_folder: PathBuf,
}

impl Default for Options {
    fn default() -> Self {
        let config = [
            ("bind", "127.0.0.1"),
            ("save", "\"\""),
            ("appendonly", "yes"),
            ("appendfsync", "always"),
            ("maxmemory-policy", "noeviction"),
            ("enable-debug-command", "local"),
            ("latency-tracking", "no"),
        ];
        Self {
            config: config.iter().map(|&(name, value)| (name.into(), value.into())).collect(),
            password: None,
            users: Vec::new(),
            unix_socket: false,
            tls: false,
            cluster: false,
            own_clock: false,
            parent_folder: scratch_folder(),
        }
    }
}

impl Options {
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes the server a Sentinel for `primary`. Add its settings with
    /// `config("sentinel SETTING GROUP", ..)`.
    pub fn sentinel(mut self, group: &str, primary: SocketAddr, quorum: usize) -> Self {
        self.config.retain(|name, _| name == "bind" || name.starts_with("tls-"));
        self.config(
            &format!("sentinel MONITOR {group}"),
            &format!("{} {} {quorum}", primary.ip(), primary.port()),
        )
    }

    /// One line of redis.conf. A later line of the same name replaces an earlier one.
    pub fn config(mut self, name: &str, value: &str) -> Self {
        self.config.insert(name.into(), value.into());
        self
    }

    /// Keep data on disk or lose it at every restart.
    pub fn append_only(self, on: bool) -> Self {
        self.config("appendonly", if on { "yes" } else { "no" })
    }

    /// `always`, `everysec` or `no`.
    pub fn append_fsync(self, when: &str) -> Self {
        self.config("appendfsync", when)
    }

    pub fn maxmemory_policy(self, policy: &str) -> Self {
        self.config("maxmemory-policy", policy)
    }

    /// The password of the default user.
    pub fn password(mut self, password: &str) -> Self {
        self.password = Some(password.into());
        self
    }

    /// One more user, as a line of an ACL file without the word `user`:
    /// `agent on >secret ~* +@all`.
    pub fn user(mut self, rules: &str) -> Self {
        self.users.push(rules.into());
        self
    }

    /// Listen on a unix socket as well.
    pub fn unix_socket(mut self) -> Self {
        self.unix_socket = true;
        self
    }

    /// Listen with TLS as well, on a port of its own.
    pub fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// A shard of a Redis Cluster rather than an independent node.
    pub fn cluster(mut self) -> Self {
        self.cluster = true;
        self
    }

    /// A wall clock that the test can set; see [`RedisServer::shift_clock`] and
    /// `require_own_clock`.
    pub fn own_clock(mut self) -> Self {
        self.own_clock = true;
        self
    }

    /// Keep the data on disk, to measure the cost of persistence.
    pub fn on_disk(mut self) -> Self {
        self.parent_folder = std::env::temp_dir();
        self
    }

    pub fn start(self) -> RedisServer {
        RedisServer::with(self)
    }
}

/// The state that the test has put a server in.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Condition {
    Running,
    /// Frozen by SIGSTOP: connections are accepted by the kernel, nothing is answered.
    Stopped,
    Down,
}

/// The data with which a server restarts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Restart {
    /// The files that it had written.
    KeepData,
    /// No data and no cached scripts.
    Empty,
    /// The snapshot that [`RedisServer::keep_snapshot`] took, however old it is.
    Snapshot,
}

/// A running `redis-server`. All methods take `&self`, so that a test can share it between its
/// tasks.
#[derive(Debug)]
pub struct RedisServer {
    options: Options,
    ports: Ports,
    folder: TempDir,
    certificates: Option<Certificates>,
    clock: Option<ShiftedClock>,
    state: Mutex<ProcessState>,
}

#[derive(Debug)]
struct Ports {
    plain: Port,
    tls: Option<Port>,
    cluster_bus: Option<Port>,
}

#[derive(Debug)]
struct ProcessState {
    process: Option<KillOnDrop>,
    condition: Condition,
}

enum StartError {
    PortTaken,
    Other(String),
}

impl RedisServer {
    /// Starts a server with the default [`Options`] and waits until it answers.
    pub fn start() -> Self {
        Self::with(Options::default())
    }

    /// Starts a server. Panics with its log if that fails.
    pub fn with(options: Options) -> Self {
        let tries = 10;
        for _ in 0..tries {
            let server = Self::unstarted(options.clone());
            match server.launch() {
                Ok(()) => return server,
                Err(StartError::PortTaken) => {}
                Err(StartError::Other(reason)) => panic!("{reason}"),
            }
        }
        panic!("{tries} reserved ports in a row were taken by others before redis-server could bind them");
    }

    fn unstarted(options: Options) -> Self {
        let folder = tempfile::Builder::new().prefix("redfence-redis-").tempdir_in(&options.parent_folder);
        let folder = folder.expect("a temporary folder");
        reaper::remove_at_the_end(folder.path());
        std::fs::create_dir(folder.path().join("data")).expect("a folder for the data");
        let ports = Ports {
            plain: Port::reserve(),
            tls: options.tls.then(Port::reserve),
            cluster_bus: options.cluster.then(Port::reserve),
        };
        let certificates = options.tls.then(|| Certificates::create(folder.path()));
        let clock = options.own_clock.then(|| ShiftedClock::create(folder.path()));
        let state = Mutex::new(ProcessState { process: None, condition: Condition::Down });
        let server = Self { options, ports, folder, certificates, clock, state };
        server.write_config();
        server
    }

    /// `redis://127.0.0.1:PORT`, with the password of the default user if it has one.
    pub fn url(&self) -> String {
        match &self.options.password {
            Some(password) => format!("redis://:{password}@{}", self.addr()),
            None => format!("redis://{}", self.addr()),
        }
    }

    /// The server's URL with the credentials of another user.
    pub fn url_as(&self, user: &str, password: &str) -> String {
        format!("redis://{user}:{password}@{}", self.addr())
    }

    pub fn unix_url(&self) -> String {
        assert!(self.options.unix_socket, "started without Options::unix_socket");
        format!("redis+unix://{}", self.socket_path().display())
    }

    pub fn tls_url(&self) -> String {
        let port = self.ports.tls.as_ref().expect("started with Options::tls");
        format!("rediss://{}", port.addr())
    }

    pub fn certificates(&self) -> &Certificates {
        self.certificates.as_ref().expect("started with Options::tls")
    }

    pub fn addr(&self) -> SocketAddr {
        self.ports.plain.addr()
    }

    /// The port of the Redis Cluster bus.
    pub fn bus_port(&self) -> u16 {
        self.ports.cluster_bus.as_ref().expect("started with Options::cluster").number()
    }

    pub fn pid(&self) -> Option<u32> {
        self.state().process.as_ref().map(KillOnDrop::id)
    }

    pub fn condition(&self) -> Condition {
        self.state().condition
    }

    /// Everything the server wrote to its log, over all its starts.
    pub fn log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// The folder with the append-only file.
    pub fn data_folder(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// The size of the incremental append-only file, which holds the writes since the last rewrite.
    pub fn append_only_length(&self) -> u64 {
        std::fs::metadata(self.incremental_aof()).expect("the append-only file").len()
    }

    /// Truncates the incremental append-only file, to simulate a power loss. The server must be down.
    pub fn cut_append_only(&self, length: u64) {
        assert_eq!(self.condition(), Condition::Down, "a running server would write on");
        let file = std::fs::OpenOptions::new().write(true).open(self.incremental_aof());
        file.and_then(|file| file.set_len(length)).expect("the append-only file can be cut");
    }

    fn incremental_aof(&self) -> PathBuf {
        let folder = self.data_folder().join("appendonlydir");
        let mut files =
            std::fs::read_dir(&folder).expect("a folder").map(|entry| entry.expect("an entry").path());
        let incremental = files.find(|path| path.to_string_lossy().ends_with(".incr.aof"));
        incremental.expect("a server with an append-only file")
    }

    /// Freezes the process (SIGSTOP): a node that hangs, with its connections open.
    pub fn stop(&self) {
        let mut state = self.state();
        state.process.as_ref().expect("a process to freeze: it is down").freeze();
        state.condition = Condition::Stopped;
    }

    /// Resumes a frozen process (SIGCONT).
    pub fn cont(&self) {
        let mut state = self.state();
        state.process.as_ref().expect("a process to thaw: it is down").thaw();
        state.condition = Condition::Running;
    }

    /// Steps the server's wall clock to `ms` ahead of this machine's, or behind it if negative.
    pub fn shift_clock(&self, ms: i64) {
        self.clock.as_ref().expect("started with Options::own_clock").set(ms);
        // Valkey 9.1 reuses a reading of the wall clock for 1 ms. Polling `TIME` would hang on a paused server.
        std::thread::sleep(Duration::from_millis(2));
    }

    /// Crashes the server (SIGKILL). Data that it has not written to a file is lost.
    pub fn kill(&self) {
        let mut state = self.state();
        state.process = None;
        state.condition = Condition::Down;
    }

    /// Shuts the server down cleanly, without a snapshot (`SHUTDOWN NOSAVE`).
    pub fn shutdown(&self) {
        let _ = redis::cmd("SHUTDOWN").arg("NOSAVE").query::<()>(&mut self.connection());
        wait_until(DEADLINE, || self.state().process.as_mut().is_none_or(KillOnDrop::has_ended));
        self.kill();
    }

    /// Kills the process if it runs, and starts it again on the same port.
    pub fn restart(&self, restart: Restart) {
        self.kill();
        let data = self.data_folder();
        if restart != Restart::KeepData {
            std::fs::remove_dir_all(&data)
                .and_then(|()| std::fs::create_dir(&data))
                .expect("the data can be wiped");
        }
        if restart == Restart::Snapshot {
            std::fs::copy(self.snapshot_path(), data.join("dump.rdb")).expect("a snapshot was kept");
        }
        let deadline = Deadline::after(DEADLINE);
        loop {
            match self.launch() {
                Ok(()) => return,
                Err(StartError::PortTaken) if !deadline.has_passed() => {}
                Err(StartError::PortTaken) => panic!("{} is taken by another process", self.addr()),
                Err(StartError::Other(reason)) => panic!("{reason}"),
            }
        }
    }

    /// Saves a snapshot, and keeps a copy of it for [`Restart::Snapshot`]. With an append-only file
    /// Redis reads no snapshot.
    pub fn keep_snapshot(&self) {
        // SAVE is refused during a background save.
        wait_until(DEADLINE, || self.try_ask::<()>(&["SAVE"]).is_ok());
        std::fs::copy(self.data_folder().join("dump.rdb"), self.snapshot_path()).expect("a snapshot");
    }

    fn snapshot_path(&self) -> PathBuf {
        self.folder.path().join("kept.rdb")
    }

    /// Opens a blocking connection as the default user. Panics if the server does not reply.
    pub fn connection(&self) -> redis::Connection {
        self.try_connection().unwrap_or_else(|error| panic!("{} does not answer: {error}", self.addr()))
    }

    fn try_connection(&self) -> redis::RedisResult<redis::Connection> {
        let connection = redis::Client::open(self.url())?.get_connection_with_timeout(DEADLINE)?;
        connection.set_read_timeout(Some(DEADLINE))?;
        connection.set_write_timeout(Some(DEADLINE))?;
        Ok(connection)
    }

    /// Runs a command, given as its name and arguments. Panics on an error reply.
    pub fn ask<T: redis::FromRedisValue>(&self, command: &[&str]) -> T {
        self.try_ask(command).unwrap_or_else(|error| panic!("{command:?} at {}: {error}", self.addr()))
    }

    pub fn try_ask<T: redis::FromRedisValue>(&self, command: &[&str]) -> redis::RedisResult<T> {
        let (name, arguments) = command.split_first().expect("a command");
        redis::cmd(name).arg(arguments).query(&mut self.try_connection()?)
    }

    pub fn get(&self, key: &str) -> Option<String> {
        self.ask(&["GET", key])
    }

    /// The remaining TTL in milliseconds: -1 if the key has no TTL, and -2 if it does not exist.
    pub fn pttl(&self, key: &str) -> i64 {
        self.ask(&["PTTL", key])
    }

    pub fn exists(&self, key: &str) -> bool {
        self.ask(&["EXISTS", key])
    }

    /// Names of the keys that match `pattern`, sorted.
    pub fn keys(&self, pattern: &str) -> Vec<String> {
        let mut keys: Vec<String> = self.ask(&["KEYS", pattern]);
        keys.sort();
        keys
    }

    /// Every key with its serialized value: equal snapshots mean that nothing was touched but TTLs.
    pub fn snapshot(&self) -> BTreeMap<String, Vec<u8>> {
        let value = |key: &str| match self.ask::<String>(&["TYPE", key]).as_str() {
            // DUMP lists fields in table order, which a read can change by advancing a rehash.
            "hash" => {
                let fields: BTreeMap<Vec<u8>, Vec<u8>> = self.ask(&["HGETALL", key]);
                redis::Cmd::new().arg(fields).get_packed_command()
            }
            _ => self.ask(&["DUMP", key]),
        };
        self.keys("*").into_iter().map(|key| (key.clone(), value(&key))).collect()
    }

    /// Whether the node votes: its record has an epoch, and either trusts restarts or names no other
    /// incarnation than the current one.
    pub fn votes(&self) -> bool {
        let record = ["HMGET", "redfence:node", "vote", "incarnation", "restarts"];
        let (epoch, incarnation, restarts): (Option<u64>, Option<String>, Option<String>) = self.ask(&record);
        let info = self.ask::<String>(&["INFO", "server"]) + &self.ask::<String>(&["INFO", "replication"]);
        let line = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default();
        let current = format!("{}.{}", line("run_id:"), line("master_replid:"));
        let trusted = restarts.is_some_and(|restarts| restarts == "trusted");
        epoch.is_some() && (trusted || incarnation.is_none_or(|incarnation| incarnation == current))
    }

    /// How often a command has run since the start, inside scripts as well.
    pub fn calls(&self, command: &str) -> u64 {
        let prefix = format!("cmdstat_{}:calls=", command.to_lowercase());
        let stats: String = self.ask(&["INFO", "commandstats"]);
        stats
            .lines()
            .find_map(|line| line.strip_prefix(&prefix)?.split(',').next()?.parse().ok())
            .unwrap_or_default()
    }

    fn launch(&self) -> Result<(), StartError> {
        let log_offset = self.log().len();
        let process = KillOnDrop::spawn(
            Command::new(redis_binary())
                .arg(self.config_path())
                .args(
                    self.options
                        .config
                        .keys()
                        .any(|name| name.starts_with("sentinel "))
                        .then_some("--sentinel"),
                )
                .envs(self.clock.iter().flat_map(ShiftedClock::environment))
                .stdin(Stdio::null())
                .stdout(Stdio::null())
                .stderr(Stdio::null()),
        )
        .map_err(|error| StartError::Other(format!("{}: {error}", redis_binary().display())))?;
        *self.state() = ProcessState { process: Some(process), condition: Condition::Running };
        let deadline = Deadline::after(DEADLINE);
        while !self.is_ready() {
            let ended = self.state().process.as_mut().is_none_or(KillOnDrop::has_ended);
            if !ended && !deadline.has_passed() {
                std::thread::sleep(Duration::from_millis(5));
                continue;
            }
            self.kill();
            let log = self.log().split_off(log_offset);
            if log.contains("Address already in use") {
                return Err(StartError::PortTaken);
            }
            return Err(StartError::Other(format!(
                "redis-server does not answer at {}; its log:\n{log}",
                self.addr()
            )));
        }
        Ok(())
    }

    /// Whether this server is ready. The process ID rules out another server on the same port.
    fn is_ready(&self) -> bool {
        let Some(pid) = self.pid() else { return false };
        let info: Result<String, _> = self.try_ask(&["INFO", "server"]);
        let pong: Result<String, _> = self.try_ask(&["PING"]);
        info.is_ok_and(|info| info.lines().any(|line| line == format!("process_id:{pid}")))
            && pong.is_ok_and(|pong| pong == "PONG")
    }

    fn state(&self) -> MutexGuard<'_, ProcessState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn write_config(&self) {
        let mut text = String::new();
        let mut line = |name: &str, value: &str| {
            if REDIS_7_SETTINGS.contains(&name) && major_version() < 7 {
                return;
            }
            writeln!(text, "{name} {value}").expect("a string takes what is written");
        };
        for (name, value) in &self.options.config {
            line(name, value);
        }
        line("port", &self.ports.plain.number().to_string());
        line("dir", &self.data_folder().display().to_string());
        line("logfile", &self.log_path().display().to_string());
        if self.options.unix_socket {
            line("unixsocket", &self.socket_path().display().to_string());
        }
        if let Some(bus) = &self.ports.cluster_bus {
            line("cluster-enabled", "yes");
            line("cluster-port", &bus.number().to_string());
        }
        if let (Some(port), Some(certificates)) = (&self.ports.tls, &self.certificates) {
            line("tls-port", &port.number().to_string());
            line("tls-cert-file", &certificates.certificate.display().to_string());
            line("tls-key-file", &certificates.key.display().to_string());
            line("tls-ca-cert-file", &certificates.authority.display().to_string());
            line("tls-auth-clients", "no");
        }
        if let Some(password) = &self.options.password {
            line("user", &format!("default on >{password} ~* &* +@all"));
        }
        for rules in &self.options.users {
            line("user", rules);
        }
        std::fs::write(self.config_path(), text).expect("the configuration can be written");
    }

    /// Adds lines to the configuration, for the next start.
    pub fn append_config(&self, lines: &str) {
        let text = std::fs::read_to_string(self.config_path()).expect("the configuration can be read");
        std::fs::write(self.config_path(), format!("{text}\n{lines}\n"))
            .expect("the configuration can be written");
    }

    fn config_path(&self) -> PathBuf {
        self.folder.path().join("redis.conf")
    }

    fn log_path(&self) -> PathBuf {
        self.folder.path().join("redis.log")
    }

    fn socket_path(&self) -> PathBuf {
        self.folder.path().join("redis.sock")
    }
}

impl Drop for RedisServer {
    /// Kills the process before its folder is removed, because it may still be writing there.
    fn drop(&mut self) {
        self.kill();
    }
}
