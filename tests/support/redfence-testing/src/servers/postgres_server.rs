//! A real PostgreSQL server on loopback.

use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use super::initdb::{self, USER, expect_success};
use super::reaper::{self, KillOnDrop};
use super::{Port, scratch_folder};
use crate::Certificates;
use crate::waiting::{DEADLINE, Deadline, wait_until};

/// The only role that must log in with a password. A test creates it if it needs it.
pub const LOCKED_USER: &str = "locked";

/// Checks that PostgreSQL can be started on this machine. The error says what is missing.
pub fn require_postgres() -> Result<(), String> {
    static FOUND: OnceLock<Result<(), String>> = OnceLock::new();
    FOUND.get_or_init(|| binaries().and_then(|_| server_account()).map(|_| ())).clone()
}

/// Finds the folder of `initdb` and `postgres`: on `PATH`, or else in Debian's newest installed version.
fn binaries() -> Result<PathBuf, String> {
    let debian = std::fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut debian: Vec<PathBuf> = debian.map(|version| version.path().join("bin")).collect();
    debian.sort();
    let path = std::env::var_os("PATH").unwrap_or_default();
    let has_programs = |folder: &PathBuf| folder.join("initdb").exists() && folder.join("postgres").exists();
    let found = std::env::split_paths(&path).chain(debian.into_iter().rev()).find(has_programs);
    // Follow the symlink, because `PATH` may have links to only some of the programs.
    let found =
        found.and_then(|folder| Some(folder.join("initdb").canonicalize().ok()?.parent()?.to_owned()));
    found.ok_or_else(|| "there is no initdb and postgres: install postgresql".to_owned())
}

/// Whether a server with pgvector can be started here.
pub fn require_pgvector() -> Result<(), String> {
    pgvector_binaries().and_then(|_| server_account()).map(drop)
}

/// The system's server if it has pgvector, or else the one that `scripts/prerequisites` installs.
fn pgvector_binaries() -> Result<PathBuf, String> {
    let user = rustix::process::geteuid().as_raw();
    let conda = PathBuf::from(format!("/var/tmp/redfence-pgvector-{user}"));
    // Any user can create a folder in /var/tmp, so check its owner.
    let conda_binaries =
        conda.symlink_metadata().is_ok_and(|folder| folder.uid() == user).then(|| conda.join("bin"));
    let found =
        binaries().into_iter().chain(conda_binaries).find(|bin| bin.join("../lib/vector.so").exists());
    found.ok_or_else(|| "there is no PostgreSQL with pgvector: run scripts/test --install-only".to_owned())
}

/// The user and group IDs for the server if this process is root, because PostgreSQL refuses to run as root.
pub(super) fn server_account() -> Result<Option<(u32, u32)>, String> {
    if !rustix::process::geteuid().is_root() {
        return Ok(None);
    }
    let users = std::fs::read_to_string("/etc/passwd").map_err(|error| format!("/etc/passwd: {error}"))?;
    let ids = users.lines().find_map(|line| {
        let mut fields = line.strip_prefix("nobody:")?.split(':').skip(1);
        Some((fields.next()?.parse().ok()?, fields.next()?.parse().ok()?))
    });
    ids.map(Some).ok_or_else(|| "PostgreSQL does not run as root, and there is no user nobody".to_owned())
}

/// A running server.
#[derive(Debug)]
pub struct PostgresServer {
    binaries: PathBuf,
    port: Port,
    folder: TempDir,
    certificates: Option<Certificates>,
    process: Mutex<Option<KillOnDrop>>,
    fsync: bool,
    frozen: AtomicBool,
}

impl PostgresServer {
    /// Starts a server. Panics with its log if that fails.
    pub fn start() -> Self {
        Self::start_with(binaries(), |_| None)
    }

    /// Starts a server that keeps its data on disk and flushes each commit.
    pub fn durable() -> Self {
        let mut server =
            Self::unstarted_in(&std::env::temp_dir(), binaries().expect("a checked prerequisite"), |_| None);
        server.fsync = true;
        Self::initialized(server)
    }

    /// Starts a server on which `CREATE EXTENSION vector` works.
    pub fn start_with_pgvector() -> Self {
        Self::start_with(pgvector_binaries(), |_| None)
    }

    /// Starts a server that offers a Unix socket, and TLS with a certificate from a new authority.
    pub fn start_with_tls() -> Self {
        Self::start_with(binaries(), |folder| {
            let certificates = Certificates::create(folder);
            // PostgreSQL refuses a key file that other users can read.
            std::fs::set_permissions(&certificates.key, std::fs::Permissions::from_mode(0o600))
                .expect("the key can be hidden");
            chown_to_server(&certificates.key);
            Some(certificates)
        })
    }

    fn unstarted(binaries: PathBuf, certificates: impl FnOnce(&Path) -> Option<Certificates>) -> Self {
        Self::unstarted_in(&scratch_folder(), binaries, certificates)
    }

    fn unstarted_in(
        parent: &Path,
        binaries: PathBuf,
        certificates: impl FnOnce(&Path) -> Option<Certificates>,
    ) -> Self {
        let folder = tempfile::Builder::new().prefix("redfence-postgres-").tempdir_in(parent);
        let folder = folder.expect("a temporary folder");
        reaper::remove_at_the_end(folder.path());
        chown_to_server(folder.path());
        let certificates = certificates(folder.path());
        let (process, frozen) = Default::default();
        Self { binaries, port: Port::reserve(), folder, certificates, process, fsync: false, frozen }
    }

    fn start_with(
        binaries: Result<PathBuf, String>,
        certificates: impl FnOnce(&Path) -> Option<Certificates>,
    ) -> Self {
        Self::initialized(Self::unstarted(binaries.expect("a checked prerequisite"), certificates))
    }

    fn initialized(server: Self) -> Self {
        initdb::create(server.command("initdb"), &server.data_folder());
        let rules = server.data_folder().join("pg_hba.conf");
        let default_rules = std::fs::read_to_string(&rules).expect("what initdb wrote");
        let rule = format!("host all {LOCKED_USER} all scram-sha-256\n{default_rules}");
        // The role `localhost` logs in with the server's own certificate, if a test creates it.
        let rule = format!("hostssl all localhost all trust clientcert=verify-ca\n{rule}");
        let rule = format!("hostnossl all encrypted all reject\n{rule}");
        std::fs::write(rules, rule).expect("a rule can be added");
        // Not on the command line, so that ALTER SYSTEM can change them.
        let sizes = "shared_buffers = '16MB'\nmax_wal_size = '128MB'\n";
        std::fs::write(server.data_folder().join("postgresql.auto.conf"), sizes)
            .expect("settings can be written");
        server.launch();
        server
    }

    /// Starts an asynchronous hot standby of this server.
    pub fn standby(&self) -> Self {
        let standby = Self::unstarted(self.binaries.clone(), |_| None);
        let mut backup = standby.command("pg_basebackup");
        backup.args(["-R", "--no-sync", "-c", "fast", "-d", &Self::url_at(self.addr(), "postgres"), "-D"]);
        expect_success(
            "pg_basebackup",
            &backup.arg(standby.data_folder()).output().expect("pg_basebackup runs"),
        );
        standby.launch();
        let streaming = "SELECT count(*) FROM pg_stat_wal_receiver WHERE status = 'streaming'";
        wait_until(DEADLINE, || standby.sql(streaming) == "1");
        standby
    }

    /// Starts a standby that must confirm every commit of this server.
    pub fn synchronous_standby(&self) -> Self {
        let standby = self.standby();
        self.sql("ALTER SYSTEM SET synchronous_standby_names = '*'");
        self.sql("SELECT pg_reload_conf()");
        let synchronous = "SELECT count(*) FROM pg_stat_replication WHERE sync_state = 'sync'";
        wait_until(DEADLINE, || self.sql(synchronous) == "1");
        standby
    }

    /// Stops all processes of the server (SIGSTOP).
    pub fn freeze(&self) {
        self.frozen.store(true, Ordering::Release);
        self.signal_all(Signal::STOP);
    }

    /// Resumes a frozen server (SIGCONT).
    pub fn thaw(&self) {
        if self.frozen.swap(false, Ordering::AcqRel) {
            self.signal_all(Signal::CONT);
        }
    }

    /// Each child of the postmaster has its own process group, so they are found by their parent.
    fn signal_all(&self, signal: Signal) {
        let process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(postmaster) = process.as_ref().map(|process| process.id().to_string()) else { return };
        let send = |pid: &str| pid.parse().ok().and_then(Pid::from_raw).map(|pid| kill_process(pid, signal));
        send(&postmaster);
        for child in children(&postmaster) {
            send(&child);
        }
    }

    /// Makes a standby the primary, and waits until it is.
    pub fn promote(&self) {
        assert_eq!(self.sql("SELECT pg_promote()"), "t");
    }

    /// Runs SQL in the database `postgres` and returns psql's unaligned output.
    pub fn sql(&self, statement: &str) -> String {
        let url = Self::url_at(self.addr(), "postgres");
        let output = self.command("psql").args([&url, "-XAtc", statement]).output().expect("psql runs");
        expect_success(statement, &output);
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }

    /// The folder with the certificates and the Unix socket, if the server was started with TLS.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// The program `psql` of this server's version.
    pub fn psql(&self) -> PathBuf {
        self.binaries.join("psql")
    }

    /// The PEM file of the authority that signed the server's certificate.
    pub fn authority(&self) -> &Path {
        &self.certificates.as_ref().expect("started with TLS").authority
    }

    /// The URL of a database at `addr`, which may be a proxy's address.
    pub fn url_at(addr: SocketAddr, database: &str) -> String {
        format!("postgres://{USER}@{addr}/{database}")
    }

    /// Ends all server processes at once, as a crash does, and starts the server again on its data.
    pub fn crash_and_restart(&self) {
        self.stop();
        self.launch();
    }

    fn launch(&self) {
        let log = std::fs::File::create(self.log_path()).expect("a log");
        let mut command = self.command("postgres");
        command.arg("-D").arg(self.data_folder()).args(["-p", &self.port.number().to_string()]);
        // Keep sockets and shared memory out of system folders, so that a killed server leaves no files
        // there.
        let settings = [
            "listen_addresses=127.0.0.1",
            "unix_socket_directories=",
            if self.fsync { "fsync=on" } else { "fsync=off" },
            "dynamic_shared_memory_type=mmap",
            "max_connections=100",
            "deadlock_timeout=200ms",
        ];
        for setting in settings {
            command.args(["-c", setting]);
        }
        if let Some(certificates) = &self.certificates {
            let (certificate, key) = (certificates.certificate.display(), certificates.key.display());
            command.args(["-c", "ssl=on", "-c", &format!("ssl_cert_file={certificate}")]);
            command.args(["-c", &format!("ssl_ca_file={}", certificates.authority.display())]);
            command.args(["-c", &format!("ssl_key_file={key}")]);
            command.args(["-c", &format!("unix_socket_directories={}", self.folder().display())]);
        }
        let log = log.try_clone().map(|out| (out, log)).expect("a log");
        command.stdin(Stdio::null()).stdout(log.0).stderr(log.1);
        let process = KillOnDrop::spawn(&mut command).expect("postgres starts");
        *self.process.lock().unwrap_or_else(PoisonError::into_inner) = Some(process);
        let deadline = Deadline::after(DEADLINE);
        while !self.is_ready() {
            assert!(!deadline.has_passed() && !self.has_ended(), "postgres: {}", self.read_log());
            std::thread::sleep(Duration::from_millis(20));
        }
    }

    /// Reads the status line of `postmaster.pid`, as `pg_ctl` does.
    fn is_ready(&self) -> bool {
        let state = std::fs::read_to_string(self.data_folder().join("postmaster.pid")).unwrap_or_default();
        state.lines().any(|line| line.trim_end() == "ready")
    }

    fn has_ended(&self) -> bool {
        let mut process = self.process.lock().unwrap_or_else(PoisonError::into_inner);
        process.as_mut().is_none_or(KillOnDrop::has_ended)
    }

    /// What the server has logged since its last start.
    pub fn read_log(&self) -> String {
        std::fs::read_to_string(self.log_path()).unwrap_or_default()
    }

    /// Requests an immediate shutdown, which unlike SIGKILL frees the shared memory. Kills the server if it
    /// does not exit in time.
    pub fn stop(&self) {
        self.stop_with(Signal::QUIT);
    }

    /// Shuts down cleanly, so that connected standbys receive all commits.
    pub fn shutdown(&self) {
        self.stop_with(Signal::INT);
    }

    fn stop_with(&self, signal: Signal) {
        self.thaw();
        let Some(mut process) = self.process.lock().unwrap_or_else(PoisonError::into_inner).take() else {
            return;
        };
        if let Some(pid) = i32::try_from(process.id()).ok().and_then(Pid::from_raw) {
            let _ = kill_process(pid, signal);
        }
        let deadline = Deadline::after(DEADLINE);
        while !process.has_ended() && !deadline.has_passed() {
            std::thread::sleep(Duration::from_millis(10));
        }
        drop(process);
        let _ = std::fs::remove_file(self.data_folder().join("postmaster.pid"));
    }

    fn command(&self, program: &str) -> Command {
        use std::os::unix::process::CommandExt;
        let mut command = Command::new(self.binaries.join(program));
        // The server reads its working directory, and its user may have no access to the test's.
        command.current_dir(self.folder.path()).env("LC_ALL", "C").env("TZ", "UTC");
        if let Some((user, group)) = server_account().expect("a checked prerequisite") {
            command.uid(user).gid(group);
        }
        command
    }

    fn data_folder(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    fn log_path(&self) -> PathBuf {
        self.folder.path().join("log")
    }
}

impl Drop for PostgresServer {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The process IDs of the children of `parent`. Only Linux lists them in `/proc`.
fn children(parent: &str) -> Vec<String> {
    if !cfg!(target_os = "linux") {
        let found = Command::new("pgrep").args(["-P", parent]).output().expect("pgrep runs");
        return String::from_utf8_lossy(&found.stdout).lines().map(str::to_owned).collect();
    }
    let is_child = |entry: &std::fs::DirEntry| {
        let stat = std::fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        stat.rsplit_once(") ").and_then(|(_, fields)| fields.split(' ').nth(1)) == Some(parent)
    };
    let processes = std::fs::read_dir("/proc").expect("a list of processes").flatten();
    processes.filter(is_child).map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

pub(super) fn chown_to_server(folder: &Path) {
    if let Some((user, group)) = server_account().expect("a checked prerequisite") {
        std::os::unix::fs::chown(folder, Some(user), Some(group)).expect("the folder can be given away");
    }
}
