//! Repeats a request that has met a dead connection.

use std::pin::pin;

/// Sends `first`, and then `second` if the connection breaks or `silence` completes. Both may take effect. Also
/// returns whether `second` was started.
pub(crate) async fn repeat_once<T, E>(
    first: impl Future<Output = Result<T, E>>,
    silence: impl Future<Output = ()>,
    is_broken: impl Fn(&E) -> bool,
    second: impl Future<Output = Result<T, E>>,
) -> (Result<T, E>, bool) {
    let mut first = pin!(first);
    let mut second = pin!(second);
    let early = tokio::select! {
        biased;
        reply = &mut first => Some(reply),
        () = silence => None,
    };
    let reply = match early {
        Some(Err(error)) if is_broken(&error) => second.await,
        Some(reply) => return (reply, false),
        // The server may only be slow, so the first request continues.
        None => tokio::select! {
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
