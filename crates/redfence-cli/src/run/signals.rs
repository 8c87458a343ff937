//! Receives the signals that are sent to this process.

use std::future::poll_fn;
use std::io;
use std::task::Poll;

use nix::libc;
use rustix::process::{Signal, WaitOptions, kill_current_process_group, wait};
use tokio::signal::unix::{self, SignalKind};

use super::terminal::{Terminal, suspend};
use crate::exit::Exit;

/// The signals that are forwarded to the command, and those of job control.
const HANDLED: [Signal; 10] = [
    Signal::INT,
    Signal::TERM,
    Signal::HUP,
    Signal::QUIT,
    Signal::USR1,
    Signal::USR2,
    Signal::WINCH,
    Signal::TSTP,
    Signal::CONT,
    Signal::CHILD,
];

/// Whether the signal is a request to terminate.
pub(super) fn is_termination(signal: Signal) -> bool {
    matches!(signal, Signal::INT | Signal::TERM | Signal::HUP | Signal::QUIT)
}

/// Listeners for the handled signals.
#[derive(Debug)]
pub(super) struct Signals {
    listeners: Vec<(Signal, unix::Signal)>,
    /// This process has received SIGINT.
    interrupted: bool,
    /// SIGINT ended the command while it had the terminal, so Ctrl-C reached no other process group.
    pub(super) missed_ctrl_c: bool,
}

impl Signals {
    /// Installs the handlers. A signal that was ignored at startup (`nohup`, `&` in a script) stays ignored,
    /// by the command as well.
    pub(super) fn listen() -> io::Result<Self> {
        let handled = HANDLED.iter().filter(|signal| **signal == Signal::CHILD || !is_ignored(**signal));
        let listen = |signal: &Signal| Ok((*signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        let listeners = handled.map(listen).collect::<io::Result<_>>()?;
        Ok(Self { listeners, interrupted: false, missed_ctrl_c: false })
    }

    pub(super) async fn next(&mut self) -> Signal {
        let signal = poll_fn(|cx| {
            let mut arrived = self.listeners.iter_mut().filter_map(|(signal, listener)| {
                let ready = listener.poll_recv(cx).is_ready();
                ready.then_some(*signal)
            });
            arrived.next().map_or(Poll::Pending, Poll::Ready)
        })
        .await;
        self.interrupted |= signal == Signal::INT;
        signal
    }

    /// Turns exit code 130 into [`Exit::Interrupted`] after Ctrl-C, upon which `main` dies by SIGINT.
    ///
    /// A shell leaves a loop or script only if it received SIGINT and its child died by it. Callers
    /// without a terminal get the exit code.
    pub(super) fn finish(&self, exit: Exit) -> Exit {
        let interrupted = (self.interrupted || self.missed_ctrl_c) && exit.code() == Exit::Interrupted.code();
        if !interrupted || !Terminal::open().in_foreground() {
            return exit;
        }
        if !self.interrupted {
            let _ = kill_current_process_group(Signal::INT);
        }
        Exit::Interrupted
    }

    /// Waits for a signal that ends this process, while there is no command to pass it on to.
    pub(super) async fn stop(&mut self) -> Signal {
        loop {
            // As PID 1 of a container, this process inherits the orphans of health checks and must reap them.
            while let Ok(Some(_)) = wait(WaitOptions::NOHANG) {}
            match self.next().await {
                signal if is_termination(signal) => return signal,
                Signal::TSTP => suspend(),
                _ => {}
            }
        }
    }
}

#[allow(unsafe_code, reason = "the safe wrappers of sigaction cannot read an action without replacing it")]
fn is_ignored(signal: Signal) -> bool {
    // SAFETY: all zeros are a valid `sigaction`. With a null new action, the call only fills in the current one.
    unsafe {
        let mut current: libc::sigaction = std::mem::zeroed();
        let status = libc::sigaction(signal.as_raw(), std::ptr::null(), &raw mut current);
        status == 0 && current.sa_sigaction == libc::SIG_IGN
    }
}
