//! Single-flight cache fills: one caller computes a missing value while the others wait.

use super::super::{Edit, SharedMemory, Strategy, UpdateError};

/// Returns the value of `key`. If there is none, computes it with `fill` and stores it. One caller
/// computes while concurrent callers wait, which suits expensive values such as embeddings or LLM
/// responses.
///
/// The computing caller holds the key's lock. If it dies or loses its lease, another caller takes over.
/// `fill` may then run twice, but only one result is stored, and every caller receives that one.
///
/// # Errors
/// As [`SharedMemory::update`] under [`Strategy::Locked`].
pub async fn get_or_fill<E, F>(
    memory: &SharedMemory,
    key: impl AsRef<str>,
    mut fill: impl FnMut() -> F,
) -> Result<Vec<u8>, UpdateError<E>>
where
    F: Future<Output = Result<Vec<u8>, E>>,
{
    let key = key.as_ref();
    loop {
        // A cache hit needs no lock.
        if let Some(value) = memory.get(key).await? {
            return Ok(value);
        }
        let filled = memory.update(key, Strategy::Locked, |current| {
            let filling = current.is_none().then(&mut fill);
            if filling.is_none() {
                metered!(duplicate("fill"));
            }
            async move {
                match filling {
                    None => Ok(Edit::Keep),
                    Some(filling) => Ok(Edit::Set(filling.await?)),
                }
            }
        });
        filled.await?;
    }
}
