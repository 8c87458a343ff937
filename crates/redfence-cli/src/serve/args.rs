//! The arguments of `redfence serve`.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use redfence::memory::StoreUrl;
use redfence_server::serve::{Address, Options};

use crate::parse::{bytes, duration, duration_text, store};

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE, after_long_help = AFTER_HELP)]
pub(crate) struct ServeArgs {
    /// Address to listen on: HOST:PORT or unix:PATH. Port 0 chooses a free one. Serving other machines
    /// requires --tokens and TLS.
    #[arg(long, default_value = "127.0.0.1:7420", value_name = "ADDRESS")]
    pub(super) listen: Address,
    /// Permissions of the Unix socket, in octal. 660 admits the server's group [default: 600].
    #[arg(long, value_parser = mode, value_name = "MODE", hide_short_help = true)]
    pub(super) socket_mode: Option<u32>,
    /// Start this many Redis nodes inside this process instead of using --nodes. Their locks are lost
    /// on exit. For testing and notebooks.
    #[arg(long, value_name = "N")]
    pub(super) embedded: Option<usize>,
    /// Keep the locks in this directory instead of using --nodes, and by default the memory too. They survive a
    /// restart, but only this server can use the locks.
    #[arg(long, value_name = "DIR", conflicts_with = "embedded")]
    pub(super) data_dir: Option<PathBuf>,
    /// Store for the shared memory: in-process, sqlite:PATH, redis://HOST:PORT or postgres://HOST/DB.
    /// The default is a file in --data-dir, the database of a PostgreSQL --backend, or in-process with --embedded.
    /// Without a store, only locks work.
    #[arg(long, value_parser = store, env = "REDFENCE_STORE", hide_env_values = true, value_name = "URL")]
    pub(super) store: Option<StoreUrl>,
    #[command(flatten)]
    pub(super) embeddings: crate::embeddings::EmbeddingsArgs,
    /// File with the bearer tokens of the clients, as JSON. Without it, a port admits only this user and
    /// root, who may lock, read and write.
    #[arg(long, value_name = "FILE")]
    pub(super) tokens: Option<PathBuf>,
    /// Without --tokens, admit every user of this machine on a port. Systems other than Linux need one of the two.
    #[arg(long, conflicts_with = "tokens")]
    pub(super) allow_local_users: bool,
    /// Certificate chain of this server, in PEM.
    #[arg(long, value_name = "FILE", requires = "tls_key", hide_short_help = true)]
    pub(super) tls_certificate: Option<PathBuf>,
    /// Private key of the certificate, in PEM.
    #[arg(long, value_name = "FILE", requires = "tls_certificate", hide_short_help = true)]
    pub(super) tls_key: Option<PathBuf>,
    /// Serve other machines without TLS, because a proxy or a service mesh encrypts their traffic. Requires --tokens.
    #[arg(long, requires = "tokens", conflicts_with = "tls_certificate", hide_short_help = true)]
    pub(super) behind_tls_proxy: bool,
    /// An additional allowed Host header. IP addresses and localhost are always
    /// allowed.
    #[arg(long, value_name = "NAME", hide_short_help = true)]
    pub(super) allow_host: Vec<String>,
    /// Tools to serve at /mcp in addition to those for locks and memory.
    #[cfg(feature = "mcp")]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "KIND,..")]
    pub(super) tools: Vec<crate::mcp::Tools>,
    /// Maximum number of held and pending leases.
    #[arg(long, default_value_t = Options::default().max_leases, value_name = "N", hide_short_help = true)]
    pub(super) max_leases: usize,
    /// Maximum TTL that a client may request.
    #[arg(long, value_parser = positive_duration, default_value = duration_text(Options::default().max_ttl), value_name = "DURATION", hide_short_help = true)]
    pub(super) max_ttl: Duration,
    /// Maximum total time for which a client may hold a lock [default: 24h].
    #[arg(long, value_parser = positive_duration, value_name = "DURATION", hide_short_help = true)]
    pub(super) max_hold: Option<Duration>,
    /// Exempt the leaders of elections from --max-hold. Any client can then hold any lock that it may
    /// acquire without a limit [default: on, unless --max-hold or --tokens is given].
    #[arg(long, hide_short_help = true)]
    pub(super) unlimited_terms: bool,
    /// Maximum size of a request body, in bytes.
    #[arg(long, value_parser = bytes, default_value_t = Options::default().max_body, value_name = "BYTES", hide_short_help = true)]
    pub(super) max_body: usize,
    /// Maximum number of open connections; lowered to fit the limit on open files. Half may wait for locks
    /// or events, and a quarter is kept for heartbeats, releases and probes.
    #[arg(long, default_value = Options::default().max_connections.to_string(), value_parser = clap::value_parser!(u32).range(8..), value_name = "N", hide_short_help = true)]
    pub(super) max_connections: u32,
    /// Maximum total size of request and response bodies in memory. Allow the process six times as much.
    #[arg(long, value_parser = bytes, default_value_t = Options::default().max_buffered, value_name = "BYTES", hide_short_help = true)]
    pub(super) max_buffered: usize,
    /// Maximum number of sessions at /mcp.
    #[arg(long, default_value_t = Options::default().max_sessions, value_name = "N", hide_short_help = true)]
    pub(super) max_sessions: usize,
    #[command(flatten)]
    pub(super) history: crate::history_args::HistoryArgs,
    /// Stop when stdin ends: for a program that starts a server of its own.
    #[arg(long, hide_short_help = true)]
    pub(super) stop_with_stdin: bool,
    /// Internal: run as the server of --shared in this directory.
    #[cfg(unix)]
    #[arg(long, hide = true, value_name = "DIR")]
    pub(crate) shared_server: Option<PathBuf>,
    /// Internal: the guard file of that directory.
    #[cfg(unix)]
    #[arg(long, hide = true, value_name = "FILE", requires = "shared_server")]
    pub(super) shared_guard: Option<PathBuf>,
}

#[cfg(unix)]
impl ServeArgs {
    /// Whether this is the server of `shared()` or `local()`.
    pub(crate) const fn is_for_local_programs(&self) -> bool {
        self.shared_server.is_some() || (self.stop_with_stdin && matches!(self.listen, Address::Unix(_)))
    }
}

impl ServeArgs {
    pub(crate) const fn has_own_nodes(&self) -> bool {
        self.embedded.is_some() || self.data_dir.is_some()
    }
}

fn positive_duration(text: &str) -> Result<Duration, String> {
    Some(duration(text)?).filter(|length| length.as_millis() > 0).ok_or_else(|| "use at least 1ms".to_owned())
}

fn mode(text: &str) -> Result<u32, String> {
    let mode = u32::from_str_radix(text, 8).ok().filter(|mode| (0o600..=0o777).contains(mode));
    mode.ok_or_else(|| "use an octal mode from 600 to 777, such as 660".to_owned())
}

const EXAMPLE: &str = "\
Example:
  redfence serve --embedded 3";

const AFTER_HELP: &str = "\
The first line on stdout is the URL of the server. GET /openapi.json describes all calls. Under /mcp are
the tools of `redfence mcp`, over HTTP. SIGHUP reloads the tokens and the certificate.
The page /overview shows who does what.

The file of --tokens is a JSON list, with the rights lock, read, write, spend, results, overview and admin:
  [{\"name\": \"agent-1\", \"token\": \"..\", \"prefix\": \"threads/\", \"rights\": [\"lock\", \"read\", \"write\"]}]

Examples:
  redfence serve --embedded 3
  redfence serve --backend postgres://app@localhost/agents
  redfence serve --store sqlite:/var/lib/redfence/memory.sqlite --listen unix:/run/redfence.sock
  redfence serve --listen 0.0.0.0:7420 --tokens tokens.json --tls-certificate cert.pem --tls-key key.pem";
