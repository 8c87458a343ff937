//! A real PgBouncer in front of a test server.

use std::net::{SocketAddr, TcpStream};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use tempfile::NamedTempFile;

use super::initdb::USER;
use super::postgres_server::{chown_to_server, server_account};
use super::{KillOnDrop, Port, require_postgres, scratch_folder};
use crate::waiting::{DEADLINE, wait_until};

/// Whether PostgreSQL and PgBouncer can be started here.
pub fn require_pgbouncer() -> Result<(), String> {
    binary().and_then(|_| require_postgres())
}

fn binary() -> Result<PathBuf, String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders = std::env::split_paths(&path).chain(["/usr/sbin".into()]);
    let found = folders.map(|folder| folder.join("pgbouncer")).find(|program| program.exists());
    found.ok_or_else(|| "there is no pgbouncer: install it".to_owned())
}

/// A running pooler.
#[derive(Debug)]
pub struct PgBouncer {
    _process: KillOnDrop,
    _config: NamedTempFile,
    port: Port,
}

impl PgBouncer {
    /// Pools at most `connections` to `server`. The mode is `session` or `transaction`.
    pub fn start(server: SocketAddr, mode: &str, connections: usize) -> Self {
        Self::start_with(server, mode, connections, "")
    }

    /// Like [`start`](Self::start), with an additional line of `pgbouncer.ini`.
    pub fn start_with(server: SocketAddr, mode: &str, connections: usize, line: &str) -> Self {
        let (port, config) = (Port::reserve(), NamedTempFile::new_in(scratch_folder()).expect("a file"));
        let settings = format!(
            "[databases]\n* = host=127.0.0.1 port={} user={USER}\n[pgbouncer]\nlisten_addr=127.0.0.1\n\
             listen_port={}\nunix_socket_dir=\nauth_type=any\npool_mode={mode}\n\
             default_pool_size={connections}\nserver_login_retry=0\nserver_check_query=\n{line}\n",
            server.port(),
            port.number(),
        );
        std::fs::write(&config, settings).expect("the settings can be written");
        chown_to_server(config.path());
        let mut command = Command::new(binary().expect("a checked prerequisite"));
        command.arg("-q").arg(config.path()).stdin(Stdio::null());
        if let Some((user, group)) = server_account().expect("a checked prerequisite") {
            command.uid(user).gid(group);
        }
        let process = KillOnDrop::spawn(&mut command).expect("pgbouncer starts");
        wait_until(DEADLINE, || TcpStream::connect(port.addr()).is_ok());
        Self { _process: process, _config: config, port }
    }

    pub fn addr(&self) -> SocketAddr {
        self.port.addr()
    }
}
