//! Finds and signals the processes of a job.
//!
//! On Linux these are the descendants of a child subreaper, which neither `setpgid`, `setsid` nor a double
//! fork can leave. Elsewhere they are the command and the process group that it was started in.

use std::collections::VecDeque;

use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process, kill_process_group, test_kill_process_group};

use super::procfs::{Process, ProcessTable};

/// The process name of a reaper. `pkill redfence` does not match it, so it is left to clean up.
pub(super) const REAPER_NAME: &std::ffi::CStr = c"lock-reaper";

/// Selects a subset of a job's processes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ProcessScope {
    /// The command and its original process group.
    Group,
    /// All except daemons, which have a session of their own.
    Session,
    All,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct ProcessTree {
    /// The subreaper. It is not part of the job.
    pub(super) root: Pid,
    /// The root has unrelated children, so only those that [`ProcessScope::Group`] names count as the job's.
    pub(super) shared_root: bool,
    pub(super) group: Pid,
    /// `None` once the command was waited for, since its ID can then be reused.
    pub(super) command: Option<Pid>,
}

impl ProcessTree {
    /// Signals each process once, parents first, so that no script goes on to its next step. Returns
    /// false if there were processes and permission was denied for all of them.
    ///
    /// Repeat SIGKILL until the job is gone: a process can fork between being found and being killed.
    pub(super) fn signal(&self, signal: Signal, scope: ProcessScope) -> bool {
        // A nested `redfence run` forwards signals to its own job.
        let nested = |process: &Process| process.name.as_bytes() == REAPER_NAME.to_bytes();
        let Some(processes) = self.walk(scope, |process| signal != Signal::KILL && nested(process)) else {
            let left_group = |command: &Pid| rustix::process::getpgid(Some(*command)) != Ok(self.group);
            if let Some(command) = self.command.filter(left_group) {
                let _ = kill_process(command, signal);
                let _ = kill_process_group(command, signal);
            }
            return kill_process_group(self.group, signal) != Err(Errno::PERM);
        };
        let mut group = Some(self.group);
        let mut results = Vec::new();
        for process in &processes {
            let in_group = process.group == self.group.as_raw_pid();
            // One signal reaches the whole group, so send it only for the first member.
            if in_group && let Some(group) = group.take() {
                results.push(kill_process_group(group, signal));
            }
            // Also send SIGKILL directly: the process may have left the group since it was listed, and must
            // not outlive its children.
            if !in_group || signal == Signal::KILL {
                results.extend(Pid::from_raw(process.id).map(|id| kill_process(id, signal)));
            }
        }
        results.is_empty() || results.iter().any(|result| *result != Err(Errno::PERM))
    }

    /// The processes that can be listed, parents first.
    pub(super) fn processes(&self, scope: ProcessScope) -> Vec<Process> {
        self.walk(scope, |_| false).unwrap_or_default()
    }

    pub(super) fn is_empty(&self) -> bool {
        match self.walk(ProcessScope::All, |_| false) {
            Some(processes) => processes.is_empty(),
            None => test_kill_process_group(self.group) == Err(Errno::SRCH),
        }
    }

    /// Whether there are daemons, and nothing else. Without `/proc`, all outside the group count as daemons.
    pub(super) fn has_only_daemons(&self) -> bool {
        let Some(all) = self.walk(ProcessScope::All, |_| false) else { return self.is_empty() };
        // The second walk sees a process that the first missed because its parent was exiting.
        all.first().is_some_and(|process| process.session != own_session())
            && self.processes(ProcessScope::Session).is_empty()
    }

    /// Lists the processes in `reach`, without the subtrees that `skip` selects.
    fn walk(&self, scope: ProcessScope, skip: impl Fn(&Process) -> bool) -> Option<Vec<Process>> {
        let table = ProcessTable::open()?;
        let mut pending = VecDeque::from(table.children(self.root.as_raw_pid()));
        pending.retain(|process| !self.shared_root || self.in_group(process));
        let mut found = Vec::new();
        while let Some(process) = pending.pop_front() {
            if skip(&process) || (scope == ProcessScope::Session && process.session != own_session()) {
                continue;
            }
            pending.extend(table.children(process.id));
            if scope != ProcessScope::Group || self.in_group(&process) {
                found.push(process);
            }
        }
        Some(found)
    }

    fn in_group(&self, process: &Process) -> bool {
        process.group == self.group.as_raw_pid() || self.command.map(Pid::as_raw_pid) == Some(process.id)
    }
}

/// Makes this process the parent of its orphaned descendants, where the system supports that.
pub(super) fn adopt_orphans() {
    #[cfg(target_os = "linux")]
    let _ = rustix::process::set_child_subreaper(Some(rustix::process::getpid()));
}

/// The session ID, which is 0 if the session leader is outside this PID namespace.
pub(super) fn own_session() -> i32 {
    nix::unistd::getsid(None).map_or(0, nix::unistd::Pid::as_raw)
}
