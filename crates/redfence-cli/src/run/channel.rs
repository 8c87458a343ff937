//! The messages between the supervisor and the reaper: lines of JSON on a socket pair.

use std::ffi::OsString;
use std::io::{self, Write};
use std::os::unix::net::UnixStream;

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};

/// The first message to the reaper. If the command were passed as arguments, `pkill -f COMMAND` would also
/// kill the reaper.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Launch {
    pub(super) program: OsString,
    pub(super) arguments: Vec<OsString>,
    /// The process group that the command joins.
    pub(super) group: i32,
    /// The first [`Instruction::KillAt`], or `None` if the command may outlive the lock.
    pub(super) kill_at: Option<u64>,
    /// The directory to remove if the supervisor dies.
    pub(super) state_directory: Option<OsString>,
}

/// The reply to [`Launch`]: the process ID of the command, or an `errno`.
pub(super) type LaunchResult = Result<u32, i32>;

/// Later messages to the reaper.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Instruction {
    /// Move the deadline, in microseconds on the clock of the lock.
    KillAt(u64),
    /// Exit without killing anything.
    Exit,
}

/// Later messages to the supervisor.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Event {
    /// The command was suspended by this signal.
    Stopped(i32),
    /// The command terminated with this wait status.
    Ended(i32),
    /// The reaper received this signal, as from `kill $PPID` in the command.
    Signalled(i32),
    /// The deadline passed, and the reaper is killing the job.
    Expired,
    /// No process of the job is left.
    Gone,
}

/// One end of the socket pair.
#[derive(Debug)]
pub(super) struct Channel {
    reader: Lines<BufReader<tokio::net::UnixStream>>,
    writer: UnixStream,
}

impl Channel {
    pub(super) fn new(socket: UnixStream) -> io::Result<Self> {
        socket.set_nonblocking(true)?;
        let reader = tokio::net::UnixStream::from_std(socket.try_clone()?)?;
        Ok(Self { reader: BufReader::new(reader).lines(), writer: socket })
    }

    /// Never blocks: each process must meet its deadline even if the other is dead or frozen.
    pub(super) fn send(&self, message: &impl Serialize) {
        let _ = write(&self.writer, message);
    }

    /// The next message, or `None` if the peer is gone. Cancel safe.
    pub(super) async fn receive<T: DeserializeOwned>(&mut self) -> Option<T> {
        serde_json::from_str(&self.reader.next_line().await.ok()??).ok()
    }
}

pub(super) fn write(mut socket: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    let mut line = serde_json::to_vec(message)?;
    line.push(b'\n');
    socket.write_all(&line)
}
