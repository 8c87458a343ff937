//! The arguments, as clap reads them.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use redfence::lock::DEFAULT_TTL;
use redfence_proto::Owner;
use redfence_proto::values::MAX_COUNTER;

use crate::agents::args::AgentsArgs;
use crate::doctor::DoctorArgs;
use crate::global::GlobalArgs;
#[cfg(feature = "mcp")]
use crate::mcp::McpArgs;
use crate::parse::{duration, duration_text, lock_name, ttl};
#[cfg(unix)]
use crate::run::RunArgs;
#[cfg(feature = "serve")]
use crate::serve::ServeArgs;
use crate::workload::{Fault, Strategy};

/// A distributed lock with fencing tokens, on Redis, PostgreSQL, etcd or ZooKeeper.
///
/// Without a command, redfence runs the tour. It needs no server and takes less than a minute.
#[derive(Debug, Parser)]
#[command(name = "redfence", version, max_term_width = 100, after_help = AFTER_HELP)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: GlobalArgs,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

const AFTER_HELP: &str = "\
Exit codes:
    0  success
    1  updates were lost, or documents are missing; memory: not found, or another version
    2  invalid usage
   69  no quorum: too few nodes responded
   70  internal error: a bug in redfence
   74  the result could not be written to stdout, or the file could not be updated
   75  not acquired: the lock is held, or the timeout expired
   76  memory: the store did not answer, so a write may have been applied
   78  invalid configuration
   79  the lock is lost, or this owner does not hold it
  126  run: the command cannot be executed
  127  run: the command was not found
  130  stopped by Ctrl-C
  143  stopped by SIGTERM
run and edit return the exit code of their command, or 128 + n if signal n terminated it.

Results go to stdout, messages to stderr. RUST_LOG=redfence=info logs every lock event.";

const CONFIG_HELP: &str = "\
The listed options can be set in ~/.config/redfence/config.toml, or in the file named by
REDFENCE_CONFIG. Paths are relative to that file. The environment overrides the file, and the
command line overrides both.

Example:
  nodes = [\"redis://10.0.0.1:6379\", \"redis://10.0.0.2:6379\", \"redis://10.0.0.3:6379\"]
  prefix = \"locks:\"";

const COMPLETIONS_HELP: &str = "\
Examples:
  redfence completions bash > /etc/bash_completion.d/redfence
  redfence completions fish > ~/.config/fish/completions/redfence.fish
  redfence completions zsh > \"${fpath[1]}/_redfence\"";

const MAN_HELP: &str = "\
Examples:
  redfence man run | man -l -
  redfence man > /usr/local/share/man/man1/redfence.1";

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Show what goes wrong without a lock, and what a lock prevents; runs when no command is
    /// given.
    Tour(TourArgs),
    /// Run workers that increment a shared counter: without a lock, with one, and with faults.
    Simulate(SimulateArgs),
    /// Run a command under a lock, and stop it before the lock can pass to another holder.
    #[cfg(unix)]
    Run(RunArgs),
    /// Run a command under a lock; on Windows, this needs WSL.
    #[cfg(not(unix))]
    Run {
        #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<std::ffi::OsString>,
    },
    /// Filter a file through a command, without losing the changes of other writers.
    #[cfg(unix)]
    Edit(crate::edit::EditArgs),
    /// Filter a file through a command; on Windows, this needs WSL.
    #[cfg(not(unix))]
    Edit {
        #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<std::ffi::OsString>,
    },
    /// Acquire a lock until its TTL expires, and print a JSON handle.
    Acquire(AcquireArgs),
    /// Extend a lock, by its owner value.
    Extend(ExtendArgs),
    /// Release a lock, by its owner value.
    Release(ReleaseArgs),
    /// Show who holds a lock, node by node.
    Status(StatusArgs),
    /// List all locks that are held, and by whom.
    List(ListArgs),
    /// Show locks, leaders, task queues, budgets and health, once or on a live page.
    #[cfg(feature = "serve")]
    Overview(crate::overview::OverviewArgs),
    /// Print a line whenever a lock is acquired or released, until Ctrl-C.
    Watch(WatchArgs),
    /// Free a lock whose holder is stuck, and issue a newer fencing token.
    Break(BreakArgs),
    /// Diagnose configuration and health problems, and suggest fixes.
    Doctor(DoctorArgs),
    /// Check that locks can be acquired, or that a node votes: for readiness probes.
    Ready(crate::commands::ready::ReadyArgs),
    /// Bootstrap new nodes or nodes that lost their data, or raise the token floor.
    Init(InitArgs),
    /// Rejoin nodes that restarted or lost their data, and succeed only when every node votes.
    ///
    /// Clients also do this in the background. A node receives the locks that are still held, and votes
    /// at once. If a majority restarted together, the command also waits for their quarantine: the
    /// longest TTL granted, at most --max-rejoin-wait. Any number of joins may run at once.
    Join(JoinArgs),
    /// Serve an embedded Redis node on a port, for testing.
    Node(NodeArgs),
    /// Serve locks and shared memory as Model Context Protocol (MCP) tools on stdin and stdout.
    #[cfg(feature = "mcp")]
    Mcp(McpArgs),
    /// Serve locks and shared memory over HTTP, for programs in any language.
    #[cfg(feature = "serve")]
    Serve(ServeArgs),
    /// Read, write, search, export, import and repair shared memory.
    Memory(crate::memory::MemoryArgs),
    /// Show the effective settings and their sources.
    #[command(after_help = CONFIG_HELP)]
    Config,
    /// Print a shell completion script.
    #[command(after_help = COMPLETIONS_HELP)]
    Completions {
        /// The shell.
        shell: clap_complete::Shell,
    },
    /// Print the manual page of redfence, or of one of its commands.
    #[command(after_help = MAN_HELP)]
    Man {
        /// The command.
        command: Option<String>,
    },
    /// Run agent processes that fill one document store. One is killed and one is paused, and no
    /// update is lost.
    Agents(AgentsArgs),
    /// Internal: find or start the server of --shared for the Python client.
    #[cfg(all(unix, feature = "serve"))]
    #[command(hide = true)]
    Attach(crate::shared::attach::AttachArgs),
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  redfence tour --workers 5 --ops 200")]
pub(crate) struct TourArgs {
    /// Number of workers.
    #[arg(long, default_value_t = 3)]
    pub(crate) workers: u32,
    /// Increments per worker.
    #[arg(long, default_value_t = 1000)]
    pub(crate) ops: u64,
    /// Random seed [default: random; printed].
    #[arg(long)]
    pub(crate) seed: Option<u64>,
}

impl Default for TourArgs {
    fn default() -> Self {
        Self { workers: 3, ops: 1000, seed: None }
    }
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  redfence acquire deploy --ttl 60s --timeout 5s
  owner=$(redfence acquire deploy --nowait | jq -r .owner)")]
pub(crate) struct AcquireArgs {
    /// Name of the lock: the Redis key, after --prefix.
    #[arg(value_parser = lock_name)]
    pub(crate) resource: String,
    /// Time to live of the lock, such as 10s or 1500ms.
    #[arg(long, value_parser = ttl, default_value = duration_text(DEFAULT_TTL))]
    pub(crate) ttl: Duration,
    /// Maximum time to wait for the lock [default: no limit].
    #[arg(long, value_parser = duration, value_name = "DURATION")]
    pub(crate) timeout: Option<Duration>,
    /// Fail instead of waiting if the lock is held.
    #[arg(long, conflicts_with = "timeout")]
    pub(crate) nowait: bool,
    /// With --nowait: keep trying for this long while the lock service is unavailable.
    #[arg(long, value_parser = duration, value_name = "DURATION", requires = "nowait", conflicts_with = "timeout")]
    pub(crate) outage_timeout: Option<Duration>,
    /// Holder description for redfence status and list [default: user, host and PID].
    #[arg(long, value_name = "TEXT")]
    pub(crate) label: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  redfence extend deploy --owner \"$owner\" --ttl 60s")]
pub(crate) struct ExtendArgs {
    /// Name of the lock.
    #[arg(value_parser = lock_name)]
    pub(crate) resource: String,
    /// The `owner` that `redfence acquire` printed.
    #[arg(long)]
    pub(crate) owner: Owner,
    /// New time to live, such as 10s or 1500ms. Never shortens the lease.
    #[arg(long, value_parser = ttl, default_value = duration_text(DEFAULT_TTL))]
    pub(crate) ttl: Duration,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  redfence release deploy --owner \"$owner\"")]
pub(crate) struct ReleaseArgs {
    /// Name of the lock.
    #[arg(value_parser = lock_name)]
    pub(crate) resource: String,
    /// The `owner` that `redfence acquire` printed.
    #[arg(long)]
    pub(crate) owner: Owner,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  redfence status deploy\n  redfence status deploy --json | jq -r .state")]
pub(crate) struct StatusArgs {
    /// Name of the lock.
    #[arg(value_parser = lock_name)]
    pub(crate) resource: String,
    /// Show the semaphore of this name, which has K permits.
    #[arg(long, value_name = "K", value_parser = crate::parse::permits)]
    pub(crate) permits: Option<u32>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  redfence list
  redfence list --stale --json | jq -r '.locks[].resource'

On Redis this scans all keys under --prefix incrementally.")]
pub(crate) struct ListArgs {
    /// List only keys without a quorum and locks without a TTL.
    #[arg(long)]
    pub(crate) stale: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  redfence watch deploy\n  redfence watch deploy --json | jq -r .holder")]
pub(crate) struct WatchArgs {
    /// Name of the lock.
    #[arg(value_parser = lock_name)]
    pub(crate) resource: String,
    /// Polling interval. Shorter holds may be missed.
    #[arg(long, value_parser = ttl, default_value = "500ms", value_name = "DURATION")]
    pub(crate) interval: Duration,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Example:
  redfence break deploy --reason 'host db-7 hangs'

The holder is not stopped. It notices when it next extends the lock, and its writes fail as soon as the
store has seen a larger token: that of the next holder, or the one that this command prints. The reason
is kept on the nodes for a week, and redfence status shows it.")]
pub(crate) struct BreakArgs {
    /// Name of the lock.
    #[arg(value_parser = lock_name)]
    pub(crate) resource: String,
    /// Reason to record, shown by redfence status.
    #[arg(long)]
    pub(crate) reason: String,
    /// Do not ask for confirmation.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Return only when the old holder's lease has ended. Other waiters are not held back.
    #[arg(long)]
    pub(crate) wait: bool,
}

#[derive(Debug, Args)]
pub(crate) struct JoinArgs {
    /// Keep trying this long for nodes that do not respond or cannot rejoin yet.
    #[arg(long, value_parser = duration, default_value = "0s", value_name = "DURATION")]
    pub(crate) timeout: Duration,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  redfence init --floor 120000")]
pub(crate) struct InitArgs {
    /// Issue tokens above this number from now on, also on running nodes. New nodes default to the
    /// time in microseconds; 0 gives them small tokens.
    #[arg(long, value_parser = clap::value_parser!(u64).range(..=MAX_COUNTER))]
    pub(crate) floor: Option<u64>,
    /// Do not wait for this node: you vouch that it is stopped, and not merely unreachable.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub(crate) without: Vec<String>,
    /// Let new or running nodes keep their vote through a restart. Only for nodes that run with `appendfsync always` and
    /// have no replica that may be promoted: otherwise a token can repeat.
    #[arg(long)]
    pub(crate) trust_restarts: bool,
}

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  redfence node --port 7001 --aof /var/tmp/node-1.aof")]
pub(crate) struct NodeArgs {
    /// Port to listen on; 0 chooses a free one.
    #[arg(long)]
    pub(crate) port: u16,
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1")]
    pub(crate) bind: String,
    /// Persist the data in this Redis append-only file. Every write is synced before it is
    /// acknowledged [default: in memory only].
    #[arg(long, value_name = "FILE")]
    pub(crate) aof: Option<PathBuf>,
    /// Require this password of clients. Prefer the environment variable: other users can see the
    /// command line.
    #[arg(long, env = "REDFENCE_NODE_PASSWORD", hide_env_values = true)]
    pub(crate) password: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = "\
Examples:
  redfence simulate --strategy none --runs 3
  redfence simulate --strategy classic --fault clock-jump
  redfence simulate --sweep --svg sweep.svg")]
pub(crate) struct SimulateArgs {
    /// How the counter is protected.
    #[arg(long, value_enum, default_value_t = StrategyArg(Strategy::Fenced))]
    pub(crate) strategy: StrategyArg,
    /// Number of workers.
    #[arg(long, default_value_t = 3)]
    pub(crate) workers: u32,
    /// Increments per worker.
    #[arg(long, default_value_t = 1000)]
    pub(crate) ops: u64,
    /// Number of runs.
    #[arg(long, default_value_t = 1)]
    pub(crate) runs: u32,
    /// Store for the counter: in-process, sqlite:PATH, redis:URL (redis:redis://127.0.0.1:6379) or
    /// postgres:URL (postgres:postgresql://127.0.0.1/db). Prefer a dedicated database.
    #[arg(long, default_value = "in-process", value_name = "MEMORY")]
    pub(crate) memory: String,
    /// Faults to inject, separated by commas. Under some of them a classic lock loses updates, as
    /// expected; the exit code is still 1.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "FAULT,FAULT,..")]
    pub(crate) fault: Vec<FaultArg>,
    #[arg(long, value_parser = ttl, help = format!(
        "TTL of the lock [default: {}; with faults 300ms, with clock-jump 2s]",
        duration_text(DEFAULT_TTL),
    ))]
    pub(crate) ttl: Option<Duration>,
    /// Random seed [default: random; printed].
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Print the result as CSV: a header and one row per run.
    #[arg(long)]
    pub(crate) csv: bool,
    /// Run a benchmark matrix instead: locked, optimistic and adaptive updates by 1 to 32 workers
    /// on 1 to 64 keys, with 0, 1 and 10 ms of work between read and write.
    #[arg(long, conflicts_with_all = ["strategy", "workers", "ops", "runs", "fault", "csv"])]
    pub(crate) sweep: bool,
    /// How long the sweep measures each combination.
    #[arg(long, default_value = "500ms", value_parser = ttl, requires = "sweep")]
    pub(crate) duration: Duration,
    /// Also plot the sweep into this SVG file.
    #[arg(long, value_name = "FILE", requires = "sweep")]
    pub(crate) svg: Option<PathBuf>,
}

/// A [`Strategy`] for clap.
#[derive(Clone, Copy, Debug)]
pub(crate) struct StrategyArg(pub(crate) Strategy);

impl ValueEnum for StrategyArg {
    fn value_variants<'a>() -> &'a [Self] {
        const ALL: &[StrategyArg] = &[
            StrategyArg(Strategy::None),
            StrategyArg(Strategy::Classic),
            StrategyArg(Strategy::Fenced),
            StrategyArg(Strategy::Optimistic),
            StrategyArg(Strategy::Adaptive),
            StrategyArg(Strategy::Etcd),
            StrategyArg(Strategy::ZooKeeper),
        ];
        ALL
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        Some(clap::builder::PossibleValue::new(self.0.name()))
    }
}

/// A [`Fault`] for clap, or a mix of them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum FaultArg {
    One(Fault),
    Mix,
}

impl ValueEnum for FaultArg {
    fn value_variants<'a>() -> &'a [Self] {
        const ALL: [FaultArg; Fault::all().len() + 1] = {
            let mut all = [FaultArg::Mix; Fault::all().len() + 1];
            let mut index = 0;
            while index < Fault::all().len() {
                all[index] = FaultArg::One(Fault::all()[index]);
                index += 1;
            }
            all
        };
        &ALL
    }

    fn to_possible_value(&self) -> Option<clap::builder::PossibleValue> {
        let (name, help) = match self {
            Self::One(fault) => (fault.name(), fault.help()),
            Self::Mix => ("mix", "all faults from pause to delay that these nodes allow"),
        };
        Some(clap::builder::PossibleValue::new(name).help(help))
    }
}
