//! Repeats a request that has met a dead connection.

use std::pin::pin;
use std::time::Duration;

/// Sends `first`, and then `second` if the connection breaks or `is_silent` after `silence_timeout`. Both may
/// take effect. Also returns whether `second` was started.
pub(crate) async fn repeat_once<T, E>(
    first: impl Future<Output = Result<T, E>>,
    silence_timeout: Duration,
    is_silent: impl FnOnce() -> bool,
    is_broken: impl Fn(&E) -> bool,
    second: impl Future<Output = Result<T, E>>,
) -> (Result<T, E>, bool) {
    let mut first = pin!(first);
    let mut second = pin!(second);
    let early = match tokio::time::timeout(silence_timeout, &mut first).await {
        Err(_) if !is_silent() => Ok((&mut first).await),
        early => early,
    };
    let reply = match early {
        Ok(Err(error)) if is_broken(&error) => second.await,
        Ok(reply) => return (reply, false),
        // The server may only be slow, so the first request continues.
        Err(_) => tokio::select! {
            biased;
            reply = &mut first => match reply {
                Err(error) if is_broken(&error) => second.await,
                reply => reply,
            },
            reply = &mut second => match reply {
                Err(_) => first.await,
                reply => reply,
            },
        },
    };
    (reply, true)
}
