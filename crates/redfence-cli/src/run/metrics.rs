//! `--metrics` when runs overlap, so that the previous run still has the port.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use super::args::RunArgs;
use super::waiting;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::{nodes, telemetry};

/// The previous run closes its port slightly after it releases its lock. The retries cover that gap.
const RETRIES: u32 = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Serves metrics if `--metrics` is given. Returns the address instead if it is in use while the lock is
/// held.
///
/// An address that is in use while the lock is free is a configuration error, unless a `run --read` may be
/// using it.
pub(super) async fn serve(global: &GlobalArgs, args: &RunArgs) -> Result<Option<SocketAddr>, Failure> {
    if let Some(address) = global.metrics.filter(|address| in_use(*address)) {
        let locks = nodes::client(global)?;
        for _ in (0..RETRIES).take_while(|_| in_use(address)) {
            if args.read || args.write || waiting::holder(&locks, &args.resource).await.is_some() {
                return Ok(Some(address));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }
    match args.conflict_exit_code {
        Some(0) => telemetry::serve_metrics_quietly(global)?,
        _ => telemetry::serve_metrics(global)?,
    }
    Ok(None)
}

fn in_use(address: SocketAddr) -> bool {
    TcpListener::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrInUse)
}
