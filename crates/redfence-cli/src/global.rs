//! The options of every command.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use redfence::credentials::{CredentialsFile, CredentialsProvider};
use redfence::lock::{DEFAULT_NODE_TIMEOUT, Mode};
use redfence_proto::rejoin::DEFAULT_CAP;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::LogFormat;
use crate::parse::{address_list, duration, duration_text, listen_address, optional_path};

/// What a command does with `--shared`.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(all(unix, feature = "serve")), allow(dead_code, reason = "this build has no shared server"))]
pub(crate) struct SharedUsage {
    pub(crate) needs_locks: bool,
    pub(crate) only_reads: bool,
    pub(crate) must_exist: bool,
}

/// How to reach the store of a shared server.
#[derive(Clone, Debug)]
#[cfg_attr(not(all(unix, feature = "serve")), allow(dead_code, reason = "this build has no shared server"))]
pub(crate) struct StoreServer {
    pub(crate) socket: PathBuf,
    /// The file in which a ready server describes itself.
    pub(crate) announcement: PathBuf,
    /// The timeout of a small request. Large requests get more time.
    pub(crate) timeout: Duration,
}

/// The options of every command.
#[derive(Clone, Debug, Args)]
pub(crate) struct GlobalArgs {
    /// Redis nodes, as URLs or HOST:PORT, separated by commas or whitespace.
    /// redis+sentinel://HOST:PORT,../NAME and redis+cluster://HOST:PORT,.. are one node each.
    /// Every client must use the same list. tour, simulate and agents also accept embedded:5, which
    /// starts five nodes inside this process.
    #[arg(long, global = true, help_heading = HEADING, value_parser = address_list, env = "REDFENCE_NODES", hide_env_values = true, value_name = "URL,URL,..")]
    pub(crate) nodes: Option<String>,
    /// PostgreSQL, etcd or ZooKeeper instead of Redis nodes: postgres://HOST/DB, etcd://HOST:PORT,.. or
    /// zookeeper://HOST:PORT,..[/chroot]. The last two require the cargo feature of that name.
    #[arg(long, global = true, help_heading = HEADING, value_parser = address_list, env = "REDFENCE_BACKEND", hide_env_values = true, value_name = "URL")]
    pub(crate) backend: Option<String>,
    /// Use the locks and memory that this user's processes on this machine share under a name, as Python's
    /// redfence.shared(NAME) does. A server is started when needed. A value with a slash is its directory.
    #[arg(long, global = true, help_heading = HEADING, env = "REDFENCE_SHARED", hide_env_values = true, value_name = "NAME")]
    pub(crate) shared: Option<String>,
    /// Key prefix, prepended to every lock name.
    #[arg(long, global = true, help_heading = HEADING, default_value = "", hide_default_value = true, hide_short_help = true)]
    pub(crate) prefix: String,
    /// Beginning of every Redis key and channel, also of a store's. Each namespace has its own locks and tokens.
    #[arg(long, global = true, help_heading = HEADING, env = "REDFENCE_NAMESPACE", hide_env_values = true, default_value = "", hide_default_value = true, hide_short_help = true)]
    pub(crate) namespace: String,
    /// Allow one node, or an even number of nodes.
    #[arg(long, global = true, help_heading = HEADING, env = "REDFENCE_ALLOW_WEAK_QUORUM", hide_env_values = true, value_parser = BoolishValueParser::new(), hide_short_help = true)]
    pub(crate) allow_weak_quorum: bool,
    /// Redlock with fencing tokens (fenced, the default) or without (classic).
    #[arg(long, global = true, help_heading = HEADING, value_enum, ignore_case = true, hide_short_help = true)]
    pub(crate) mode: Option<ModeArg>,
    /// How long one attempt waits for the nodes. Raise it for distant nodes. The demos ignore this
    /// option and the next two.
    #[arg(long, global = true, help_heading = HEADING, value_parser = duration, default_value = duration_text(DEFAULT_NODE_TIMEOUT), value_name = "DURATION", hide_short_help = true)]
    pub(crate) node_timeout: Duration,
    /// Maximum length of the quarantine, in which no new locks are granted after a majority of the nodes has
    /// restarted together. Use the same value on every client.
    #[arg(long, global = true, help_heading = HEADING, value_parser = duration, default_value = duration_text(DEFAULT_CAP.as_duration()), value_name = "DURATION", hide_short_help = true)]
    pub(crate) max_rejoin_wait: Duration,
    /// Bootstrap the nodes without an operator after a majority has lost its data. Token order then
    /// depends on the clocks.
    #[arg(long, global = true, help_heading = HEADING, env = "REDFENCE_RESTART_AFTER_TOTAL_LOSS", hide_env_values = true, value_parser = BoolishValueParser::new(), hide_short_help = true)]
    pub(crate) restart_after_total_loss: bool,
    /// Fail instead of converting Redis nodes that a release before 0.4.0 wrote. The conversion stops the clients
    /// of those releases.
    #[arg(long, global = true, help_heading = HEADING, env = "REDFENCE_NO_UPGRADE_NODES", hide_env_values = true, value_parser = BoolishValueParser::new(), hide_short_help = true)]
    pub(crate) no_upgrade_nodes: bool,
    /// File with the password of the Redis nodes or the back end, or with the user and the password on two lines.
    /// This file and the next three are read for each new connection; tour and simulate ignore them.
    #[arg(long, global = true, help_heading = HEADING, value_parser = optional_path(), value_name = "FILE", hide_short_help = true)]
    pub(crate) node_credentials: Option<PathBuf>,
    /// CA certificates for rediss:// and etcds://, in PEM [default: the system's].
    #[arg(long, global = true, help_heading = HEADING, value_parser = optional_path(), value_name = "FILE", hide_short_help = true)]
    pub(crate) node_ca: Option<PathBuf>,
    /// Client certificate chain for rediss:// and etcds://, in PEM.
    #[arg(long, global = true, help_heading = HEADING, value_parser = optional_path(), value_name = "FILE", hide_short_help = true)]
    pub(crate) node_certificate: Option<PathBuf>,
    /// Private key of the client certificate, in PEM [default: in the certificate's file].
    #[arg(long, global = true, help_heading = HEADING, value_parser = optional_path(), value_name = "FILE", hide_short_help = true)]
    pub(crate) node_key: Option<PathBuf>,
    /// File with the password of the Redis or PostgreSQL store, or with the user and the password on two
    /// lines. It is read for each new connection.
    #[arg(long, global = true, help_heading = HEADING, value_parser = optional_path(), value_name = "FILE", hide_short_help = true)]
    pub(crate) store_credentials: Option<PathBuf>,
    /// Serve Prometheus metrics at this address while the command runs: 127.0.0.1:9464, or only the
    /// port. It also answers /healthz and /readyz. For tour, simulate, run, serve, mcp, node and agents; each agent uses
    /// the next port.
    #[arg(long, global = true, help_heading = HEADING, env = METRICS_VARIABLE, hide_env_values = true, value_name = "ADDRESS", value_parser = listen_address, hide_short_help = true)]
    pub(crate) metrics: Option<SocketAddr>,
    /// Label metrics with the class of the lock: its name up to the first : or /.
    #[arg(long, global = true, help_heading = HEADING, hide_short_help = true)]
    pub(crate) metrics_classes: bool,
    /// Format of the logs and messages on stderr; json writes one object per line.
    #[arg(long, global = true, help_heading = HEADING, value_enum, ignore_case = true, default_value = "text", env = LOG_FORMAT_VARIABLE, hide_env_values = true, value_name = "FORMAT", hide_short_help = true)]
    pub(crate) log_format: LogFormat,
    /// Print the result as one JSON document.
    #[arg(long, global = true, help_heading = HEADING)]
    pub(crate) json: bool,
    /// The command's `--store` or else REDFENCE_STORE, as written; with `--shared`, by default that server's store.
    #[arg(skip)]
    pub(crate) store_url: Option<String>,
    /// With `--shared`, why there is no store.
    #[arg(skip)]
    pub(crate) store_refusal: Option<String>,
    /// With `--shared`, why its locks must not be used.
    #[arg(skip)]
    pub(crate) lock_refusal: Option<&'static str>,
    /// With `--shared`, the server that has that store open.
    #[arg(skip)]
    pub(crate) store_server: Option<StoreServer>,
    /// With `--shared`, what to do about that server if it is of an older release.
    #[arg(skip)]
    pub(crate) outdated_server: Option<String>,
    /// The configuration file is invalid, and this command ignores it.
    #[arg(skip)]
    pub(crate) has_invalid_file: bool,
    /// The file and line of each setting that comes from the configuration file.
    #[arg(skip)]
    pub(crate) from_file: BTreeMap<&'static str, String>,
}

/// Only one process can listen on the address, so child processes must not inherit this variable.
pub(crate) const METRICS_VARIABLE: &str = "REDFENCE_METRICS";

pub(crate) const LOG_FORMAT_VARIABLE: &str = "REDFENCE_LOG_FORMAT";

/// In help, this heading lists the global options after a command's own.
const HEADING: &str = "Global options";

impl GlobalArgs {
    pub(crate) fn mode(&self) -> ModeArg {
        self.mode.unwrap_or(ModeArg::Fenced)
    }

    /// `--node-ca=` overrides the configuration file with no file at all, and `--shared=` with no server.
    pub(crate) fn unset_empty_paths(&mut self) {
        self.shared.take_if(|name| name.is_empty());
        let Self { node_credentials, node_ca, node_certificate, node_key, store_credentials, .. } = self;
        for path in [node_credentials, node_ca, node_certificate, node_key, store_credentials] {
            path.take_if(|path| path.as_os_str().is_empty());
        }
    }

    /// Clears the credential and certificate files, for embedded nodes, which have neither passwords nor TLS.
    #[cfg(any(feature = "serve", feature = "mcp"))]
    pub(crate) fn without_node_files(self) -> Self {
        Self { node_credentials: None, node_ca: None, node_certificate: None, node_key: None, ..self }
    }

    /// The files with the client certificate and its key.
    pub(crate) fn node_identity(&self) -> Result<Option<(&Path, &Path)>, Failure> {
        match (self.node_certificate.as_deref(), self.node_key.as_deref()) {
            (None, Some(_)) => Err(Failure::new(Exit::Usage, "--node-key requires --node-certificate")),
            (certificate, key) => Ok(certificate.zip(key.or(certificate))),
        }
    }

    pub(crate) fn node_credentials(&self) -> Result<Option<Arc<dyn CredentialsProvider>>, Failure> {
        self.node_credentials.as_deref().map(|file| credentials("--node-credentials", file)).transpose()
    }

    pub(crate) fn store_credentials(&self) -> Result<Option<Arc<dyn CredentialsProvider>>, Failure> {
        self.store_credentials.as_deref().map(|file| credentials("--store-credentials", file)).transpose()
    }

    /// Fails if `--mode` is given, for commands that would ignore it.
    pub(crate) fn reject_mode(&self, instead: &str) -> Result<(), Failure> {
        match self.mode {
            None => Ok(()),
            Some(_) => Err(Failure::new(Exit::Usage, "this command does not support --mode").next(instead)),
        }
    }
}

fn credentials(option: &str, file: &Path) -> Result<Arc<dyn CredentialsProvider>, Failure> {
    // The value is not quoted, because it may be the password itself.
    if file.try_exists().is_ok_and(|exists| !exists) && !file.parent().is_some_and(Path::is_dir) {
        let failure = Failure::new(Exit::Configuration, format!("{option}: no such file"));
        return Err(failure.next("pass the path of a file that contains the credentials"));
    }
    match CredentialsFile::open(file) {
        Ok(file) => Ok(Arc::new(file)),
        Err(error) => Err(Failure::new(Exit::Configuration, format!("{option} {error}"))),
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum ModeArg {
    Fenced,
    Classic,
}

impl From<ModeArg> for Mode {
    fn from(mode: ModeArg) -> Self {
        match mode {
            ModeArg::Fenced => Self::Fenced,
            ModeArg::Classic => Self::Classic,
        }
    }
}
