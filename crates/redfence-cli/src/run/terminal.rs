//! Makes the command the terminal's foreground process group on demand.
//!
//! The command has its own process group, and only the foreground group may read from the terminal. Moving
//! the command to the foreground at its start would break a pipeline such as
//! `redfence run r -- report | less`. It is therefore moved only after the kernel has stopped it for
//! accessing the terminal (SIGTTIN, SIGTTOU).

use std::fs::File;

use nix::sys::signal::{SigSet, Signal};
use rustix::process::{Pid, getpgrp, getpid, kill_current_process_group, kill_process};
use rustix::termios::{tcgetpgrp, tcsetpgrp};

/// The controlling terminal, if there is one.
#[derive(Debug)]
pub(super) struct Terminal {
    device: Option<File>,
    lent: bool,
}

impl Terminal {
    pub(super) fn open() -> Self {
        Self { device: File::open("/dev/tty").ok(), lent: false }
    }

    pub(super) fn exists(&self) -> bool {
        self.device.is_some()
    }

    pub(super) fn in_foreground(&self) -> bool {
        self.device.as_ref().is_some_and(|device| tcgetpgrp(device) == Ok(getpgrp()))
    }

    /// Makes `group` the foreground group. Returns false if this process is in the background.
    pub(super) fn lend(&mut self, group: Pid) -> bool {
        // A forwarded SIGCONT can make the command stop twice for one read.
        if self.device.as_ref().is_some_and(|device| tcgetpgrp(device) == Ok(group)) {
            return true;
        }
        let is_foreground = self.in_foreground();
        self.lent |= is_foreground && self.set_foreground(group);
        is_foreground
    }

    /// Returns this process's group to the foreground. Returns false if the terminal was not lent.
    pub(super) fn take_back(&mut self) -> bool {
        std::mem::take(&mut self.lent) && self.set_foreground(getpgrp())
    }

    fn set_foreground(&self, group: Pid) -> bool {
        // `tcsetpgrp` stops a caller in a background group, unless SIGTTOU is blocked.
        let mut stop = SigSet::empty();
        stop.add(Signal::SIGTTOU);
        let _ = stop.thread_block();
        let done = self.device.as_ref().is_some_and(|device| tcsetpgrp(device, group).is_ok());
        let _ = stop.thread_unblock();
        done
    }
}

/// Stops this process, as Ctrl-Z would have done. Returns when it is continued.
pub(super) fn suspend() {
    let _ = kill_process(getpid(), rustix::process::Signal::STOP);
}

/// Stops this process's group, which is the shell's job. Returns when it is continued.
pub(super) fn suspend_job() {
    let _ = kill_current_process_group(rustix::process::Signal::STOP);
}
