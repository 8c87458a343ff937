//! Takes a connection from the pool, and keeps the connection usable if its caller is cancelled.

use std::mem::DropGuard;
use std::pin::pin;
use std::time::Duration;

use deadpool::managed::{Object, PoolError};
use futures_util::future::{FusedFuture, FutureExt};
use tokio::time::timeout;

use super::ConnectError;
use super::pool::{Connector, NotOpened, Pool};
use crate::net::connect::RoundTrip;
use crate::proto::Ttl;
use crate::proto::connection::patience::reply_limit;

/// An idle connection, or else a new one. With `idle_check_timeout`, one that has been unused for a while
/// must first answer, because a statement that is lost on it would have an unknown outcome. After that time, another
/// connection is opened too. The caller bounds the wait.
pub(crate) async fn checkout(
    pool: &Pool,
    idle_check_timeout: Option<Duration>,
) -> Result<Object<Connector>, ConnectError> {
    let network = &pool.manager().network;
    let take = || network.executor.run(Box::pin(get(pool.clone())));
    let mut session = take().await?;
    while let Some(limit) = idle_check_timeout
        && session.activity.is_idle(network.clock.now())
    {
        let mut checking = Box::pin(check(pool.manager(), InUse(Some(session))).fuse());
        if let Ok(Some(session)) = timeout(pool.manager().silence_limit(limit), &mut checking).await {
            return Ok(session);
        }
        // Close all idle connections: the pool is LIFO, so the others have been unused for at least as long.
        pool.retain(|_, _| false);
        // The server may only be slow, so the check continues, unless the new connection needs its place in the pool.
        let status = pool.status();
        if checking.is_terminated() || status.size >= status.max_size {
            drop(checking);
            session = take().await?;
            continue;
        }
        let mut late = pin!(timeout(reply_limit(Ttl::MAX), checking).map(|reply| reply.ok().flatten()));
        let mut other = pin!(take());
        session = tokio::select! {
            biased;
            answered = &mut late => match answered {
                Some(session) => session,
                None => other.await?,
            },
            opened = &mut other => match opened {
                Ok(session) => session,
                // A full server refuses only new connections.
                Err(error) => late.await.ok_or(error)?,
            },
        };
    }
    session.activity.note(network.clock.now());
    Ok(session)
}

/// Returns the connection once it has answered. Otherwise it is closed.
async fn check(connector: &Connector, mut in_use: InUse) -> Option<Object<Connector>> {
    let session = in_use.0.as_ref()?;
    connector.timed(session, RoundTrip::note, session.client.check_connection()).await.ok()?;
    in_use.0.take()
}

async fn get(pool: Pool) -> Result<Object<Connector>, ConnectError> {
    loop {
        match pool.get().await {
            Ok(session) => return Ok(session),
            Err(PoolError::Backend(NotOpened::Unneeded)) => {}
            Err(PoolError::Backend(NotOpened::Failed(error))) => return Err(error),
            Err(other) => return Err(ConnectError::transient(other.to_string())),
        }
    }
}

/// Closes a connection on drop, because a statement may still be running on it.
pub(crate) struct InUse(pub(crate) Option<Object<Connector>>);

impl Drop for InUse {
    fn drop(&mut self) {
        drop(self.0.take().map(Object::take));
    }
}

/// Awaits `work`, which continues as a task if the caller stops waiting. A connection therefore
/// survives a request that is cancelled.
pub(crate) async fn run_to_completion<T: Send + 'static>(
    work: impl Future<Output = T> + Send + 'static,
) -> T {
    let mut unfinished = DropGuard::new(Box::pin(work), |work| {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(async move { drop(work.await) });
        }
    });
    let output = unfinished.as_mut().await;
    drop(DropGuard::dismiss(unfinished));
    output
}
