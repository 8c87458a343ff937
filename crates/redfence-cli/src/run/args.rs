//! The arguments of `redfence run`.

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, ValueEnum};

use crate::parse::{RUN_TTL, duration, lock_name, permits, ttl};

#[derive(Debug, Args)]
#[command(after_help = SHORT_AFTER_HELP, after_long_help = AFTER_HELP, override_usage = USAGE)]
pub(crate) struct RunArgs {
    /// Name of the lock: the Redis key, after --prefix.
    #[arg(value_parser = lock_name)]
    pub(super) resource: String,
    /// The command and its arguments. No shell reads them; use -c for one.
    #[arg(last = true, required_unless_present = "shell_command", value_name = "COMMAND")]
    pub(super) command: Vec<OsString>,
    /// Run this command line with $SHELL -c, or with /bin/sh if SHELL is not set.
    #[arg(short = 'c', long = "command", conflicts_with = "command", value_name = "STRING")]
    shell_command: Option<OsString>,
    /// Time to live of the lock: how long others wait if this machine crashes. It is extended
    /// while the command runs. A node outage of more than about half of it can stop the command.
    #[arg(long, value_parser = ttl, default_value = RUN_TTL)]
    pub(super) ttl: Duration,
    /// Treat RESOURCE as a semaphore: up to K commands run at once, and the others wait in order. Every
    /// client must give the same K, from 1 to 1024.
    #[arg(long, value_name = "K", value_parser = permits, group = "kind")]
    pub(super) permits: Option<u32>,
    /// Hold this lock too; can be repeated. The command runs with all locks or not at all, and is stopped if
    /// one is lost.
    #[arg(long, value_name = "RESOURCE", value_parser = lock_name, group = "kind", hide_short_help = true)]
    pub(super) also: Vec<String>,
    /// Treat RESOURCE as a read-write lock, and share it with up to 15 other readers.
    #[arg(long, group = "kind", hide_short_help = true)]
    pub(super) read: bool,
    /// Treat RESOURCE as a read-write lock, and exclude its readers and other writers.
    #[arg(long, group = "kind", hide_short_help = true)]
    pub(super) write: bool,
    /// Treat RESOURCE as an election: run the command while this process leads, and after a loss stop it,
    /// campaign again and restart it. Ends when the command exits by itself.
    #[arg(long, group = "kind", conflicts_with_all = ["nowait", "outage_timeout", "min_hold", "label"], hide_short_help = true)]
    pub(super) leader: bool,
    /// With --leader: what observers see, such as an address; one line of at most 200 bytes [default: user,
    /// host and PID].
    #[arg(long, value_name = "TEXT", requires = "leader", conflicts_with_all = ["permits", "also", "read", "write", "label"], hide_short_help = true)]
    pub(super) value: Option<String>,
    /// Maximum time to wait for the lock [default: no limit].
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub(super) timeout: Option<Duration>,
    /// Like --timeout, but a plain number means seconds, and 0 means --nowait.
    #[arg(short, long, value_parser = seconds, conflicts_with_all = ["timeout", "nowait"], value_name = "SECONDS", hide_short_help = true)]
    wait: Option<Duration>,
    /// Fail instead of waiting if the lock is held. Still waits for a rejoin or a quarantine.
    #[arg(short, long, aliases = ["nonblock", "nb"], conflicts_with = "timeout")]
    pub(super) nowait: bool,
    /// With --nowait: keep trying for this long while the lock service is unavailable, as in a failover or a
    /// restart. --min-hold then counts from the end of this time.
    #[arg(long, value_parser = duration, value_name = "DURATION", hide_short_help = true)]
    pub(super) outage_timeout: Option<Duration>,
    /// Exit with this code if the lock is held [default: 75]. 0 also suppresses the message.
    #[arg(short = 'E', long, value_name = "CODE", hide_short_help = true)]
    pub(super) conflict_exit_code: Option<u8>,
    /// Holder description for redfence status and list [default: user, host, PID and command].
    #[arg(long, value_name = "TEXT", hide_short_help = true)]
    pub(super) label: Option<String>,
    /// What to do with the command when the lock cannot be kept.
    #[arg(long, value_enum, default_value_t = OnLost::Term, hide_short_help = true)]
    pub(super) on_lost: OnLost,
    /// Time between SIGTERM and SIGKILL, at most a third of --ttl [default: a sixth of it, at most
    /// 5s].
    #[arg(long, value_parser = duration, value_name = "DURATION", hide_short_help = true)]
    pub(super) grace: Option<Duration>,
    /// Keep the lock for at least this long, even if the command ends earlier. For jobs that several
    /// machines start at the same time, whose clocks differ a little. Keep it well below the period of the
    /// schedule: if it equals the period, the next run may find the lock held and be skipped. This process
    /// stays until then. If it is stopped or killed after the command, the lock stays without it.
    #[arg(long, value_parser = duration, value_name = "DURATION", default_value = "0s", hide_default_value = true, hide_short_help = true)]
    pub(super) min_hold: Duration,
    /// Stop the command when it has run for this long [default: no limit].
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub(super) max_hold: Option<Duration>,
    /// What to do with daemons (processes in a session of their own) when the command exits by itself. When
    /// the command is stopped, they are always stopped with it.
    #[arg(long, value_enum, default_value_t = Daemons::Warn, hide_short_help = true)]
    pub(super) daemons: Daemons,
    #[arg(skip)]
    pub(super) is_nested_read: bool,
}

impl RunArgs {
    /// Translates the options that come from flock, `-c` and `-w`, into their equivalents.
    pub(super) fn normalized(mut self) -> Self {
        if let Some(line) = self.shell_command.take() {
            let shell = std::env::var_os("SHELL").filter(|shell| !shell.is_empty());
            self.command = vec![shell.unwrap_or_else(|| "/bin/sh".into()), "-c".into(), line];
        }
        self.timeout = self.timeout.or(self.wait.take());
        self.nowait |= self.timeout == Some(Duration::ZERO);
        self
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(number) => Duration::try_from_secs_f64(number)
            .map_err(|_| "the number of seconds is negative or out of range".to_owned()),
        Err(_) => duration(text),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum Daemons {
    /// Leave them running without the lock, and print a warning.
    Warn,
    /// Leave them running without the lock.
    Keep,
    /// Stop them after --grace, like other background processes.
    Stop,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(super) enum OnLost {
    /// Send SIGTERM, and SIGKILL after --grace, before the lock can pass to another holder.
    Term,
    /// Send SIGKILL, just before the lock can pass to another holder.
    Kill,
    /// Let the command continue: for commands whose stores check the fencing token.
    Ignore,
}

const USAGE: &str = "\
redfence run [OPTIONS] <RESOURCE> -- <COMMAND>...
       redfence run [OPTIONS] <RESOURCE> -c <STRING>";

const SHORT_AFTER_HELP: &str = "\
The command finds its fencing token in REDFENCE_TOKEN. Example:
  redfence run backup --nowait -- /usr/local/bin/backup --full";

const AFTER_HELP: &str = "\
The command finds these variables in its environment:
  REDFENCE_TOKEN                fencing token, for every store that the command writes to
  REDFENCE_RESOURCE             name of the lock, or RESOURCE/permit-INDEX, or RESOURCE/reader-INDEX
  REDFENCE_PERMIT               with --permits, the index of the permit, from 0
  REDFENCE_TOKENS               with --also, a JSON object with the token of each lock
  REDFENCE_BARRIER              with --read, a token of RESOURCE that fences out earlier writers
  REDFENCE_OWNER                owner value
  REDFENCE_BACKEND_ID           what issued the token
  REDFENCE_VALID_UNTIL_UNIX_MS  the lock's deadline when the command started
  REDFENCE_STATE_FILE           a JSON file with these values, rewritten on each extension

`redfence memory put` is refused if the key has changed since the command read it.

Signals are passed on to the command; a second Ctrl-C kills it.

The exit code is that of the command, 128 + n if signal n terminated it, 126 if it cannot be
executed, 127 if it was not found, and 79 if the lock ended before the command did. A refused
`redfence memory put` in the command exits with 79 too.

Examples:
  redfence run backup --nowait -- /usr/local/bin/backup --full
  redfence run models/large --permits 4 -- ./agent.py
  redfence run accounts/1 --also accounts/2 -- ./transfer
  redfence run scheduler --leader --value 10.0.0.5:8080 -- ./scheduler
  redfence run report --timeout 10m --max-hold 2h -c 'make report && make publish'";
