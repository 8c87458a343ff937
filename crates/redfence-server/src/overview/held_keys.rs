//! Finds the keys that have a priority or a reservation.

use std::time::SystemTime;

use redfence::memory::{Committed, Priority, Put, Store, StoreError, new_operation};

use super::report::HeldKey;

/// The held keys that begin with `prefix` and contain `filter`, in order.
pub(super) async fn held_keys(
    store: &dyn Store,
    prefix: &str,
    filter: &str,
    now: SystemTime,
) -> Result<Vec<HeldKey>, StoreError> {
    let mut noted = Priority::noted_keys(store, prefix).await?;
    noted.iter_mut().for_each(|keys| keys.retain(|key| key.contains(filter)));
    let [with_priority, reserved] = noted;
    let mut held = Vec::new();
    for key in with_priority {
        if let Some(priority) = Priority::of(store, &key)
            && let Some(holder) = priority.holder(store).await?
        {
            let ms_left =
                holder.expires_at.map(|end| end.duration_since(now).unwrap_or_default().as_millis() as u64);
            held.push(HeldKey { key, by: "priority".to_owned(), ms_left });
        }
    }
    for key in reserved {
        // The check changes no value, but a role that may only read cannot make it. The notice then decides.
        let checked = store.commit(&[Put::check(&key).yielding()], new_operation()).await;
        if !matches!(checked, Ok(Committed::Applied { .. })) {
            held.push(HeldKey { key, by: "reservation".to_owned(), ms_left: None });
        }
    }
    held.sort_by(|a, b| a.key.cmp(&b.key));
    Ok(held)
}
