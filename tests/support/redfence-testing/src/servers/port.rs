//! Loopback ports that stay reserved while their server is down.

use std::fs::{File, OpenOptions};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use tokio::net::TcpSocket;

/// Below the kernel's ephemeral ports (32768 and up on Linux), so that no outgoing connection can take the
/// port of a server that is about to restart.
const RANGE: std::ops::Range<u16> = 15_000..32_000;

/// A port that no other test, of this process or another, is given while this value lives.
#[derive(Debug)]
pub struct Port {
    number: u16,
    /// A locked file. The kernel unlocks it when the process ends, even by a crash.
    _lock_file: File,
}

impl Port {
    /// Reserves a port that is currently free. A program other than a test can still bind it first, in which
    /// case [`RedisServer::start`](super::RedisServer::start) tries another.
    pub fn reserve() -> Self {
        let tries = 2_000;
        (0..tries)
            .find_map(|_| Self::try_reserve(fastrand::u16(RANGE)))
            .unwrap_or_else(|| panic!("no free port in {RANGE:?} after {tries} tries"))
    }

    pub fn number(&self) -> u16 {
        self.number
    }

    pub fn addr(&self) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.number).into()
    }

    fn try_reserve(number: u16) -> Option<Self> {
        let folder = lock_folder();
        std::fs::create_dir_all(&folder).ok()?;
        let lock_file = OpenOptions::new()
            .create(true)
            .truncate(false)
            .write(true)
            .open(folder.join(number.to_string()))
            .ok()?;
        lock_file.try_lock().ok()?;
        // The probe must not listen: a child that another thread is spawning holds a copy until its
        // exec, and a listening copy would block the server's bind.
        let probe = TcpSocket::new_v4().ok()?;
        probe.set_reuseaddr(true).ok()?;
        probe.bind((Ipv4Addr::LOCALHOST, number).into()).ok()?;
        Some(Self { number, _lock_file: lock_file })
    }
}

/// The directory of the lock files. Each user has one, because another user's is not writable.
fn lock_folder() -> PathBuf {
    std::env::temp_dir().join(format!("redfence-test-ports-{}", rustix::process::geteuid().as_raw()))
}
