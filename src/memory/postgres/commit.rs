//! The call of `redfence_commit`.

use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::columns::{document, get, words};
use super::fault::Effect;
use super::link::{Link, Params};
use crate::memory::batch::{Batch, Step};
use crate::memory::error::invalid;
use crate::memory::{BackendId, Committed, StoreError};
use crate::proto::FencingToken;

/// A message has at most 1 GiB, and each value is sent in up to three forms.
const MAX_BYTES: usize = 300 << 20;

const CALL: &str = "SELECT * FROM redfence_commit(
    $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19, $20, $21, $22, $23,
    $24, $25)";

pub(super) async fn commit(link: &Link, batch: &Batch) -> Result<Committed, StoreError> {
    fn each<'a, T>(batch: &'a Batch, field: fn(&'a Step) -> T) -> Vec<T> {
        batch.steps.iter().map(field).collect()
    }

    if batch.bytes() > MAX_BYTES {
        return Err(invalid("a commit or import to PostgreSQL can have at most 300 MiB; split it"));
    }
    let keys = each(batch, |step| step.key.as_str());
    let components: Vec<f32> =
        batch.steps.iter().flat_map(|step| step.embeddings.iter().flatten().flatten()).copied().collect();
    let params: Params<'_> = &[
        (&link.lock_timeout_ms, Type::TEXT),
        (&batch.operation.0.to_be_bytes().to_vec(), Type::BYTEA),
        (&batch.backend.as_ref().map(BackendId::as_str), Type::TEXT),
        (&batch.dimension.map(|dimension| dimension as i32), Type::INT4),
        (&(batch.purge_limit() as i64), Type::INT8),
        (&keys.iter().map(|key| link.keys.encode(key)).collect::<Vec<_>>(), Type::TEXT_ARRAY),
        (&each(batch, |step| step.kind.name()), Type::TEXT_ARRAY),
        (&each(batch, |step| step.value.as_deref()), Type::BYTEA_ARRAY),
        (&each(batch, |step| document(&step.key, step.value.as_ref()?)), Type::TEXT_ARRAY),
        (&each(batch, |step| words(&step.key, step.value.as_ref()?)), Type::BYTEA_ARRAY),
        (&each(batch, |step| step.expected.map(u64::cast_signed)), Type::INT8_ARRAY),
        (&each(batch, |step| Some(step.fence.as_ref()?.token.get().to_string())), Type::TEXT_ARRAY),
        (
            &each(batch, |step| Some(step.fence.as_ref()?.lock().unwrap_or_default().as_bytes())),
            Type::BYTEA_ARRAY,
        ),
        (&each(batch, |step| Some(step.embeddings.as_ref()?.len() as i32)), Type::INT4_ARRAY),
        (&components, Type::FLOAT4_ARRAY),
        (&each(batch, |step| step.keeps_expiry), Type::BOOL_ARRAY),
        (&each(batch, |step| step.ttl), Type::INT8_ARRAY),
        (&each(batch, |step| step.receipt.as_slice()), Type::BYTEA_ARRAY),
        (&each(batch, |step| step.yields), Type::BOOL_ARRAY),
        (&each(batch, |step| step.origin.version.cast_signed()), Type::INT8_ARRAY),
        (&each(batch, |step| step.origin.created), Type::INT8_ARRAY),
        (&each(batch, |step| step.origin.updated), Type::INT8_ARRAY),
        (&each(batch, |step| step.origin.expires), Type::INT8_ARRAY),
        (&each(batch, |step| step.stamped), Type::BOOL_ARRAY),
        (&each(batch, |step| Some(step.conditions().mark_if_stale()?.get().to_string())), Type::TEXT_ARRAY),
    ];
    let rows = link.run(Effect::Change, &keys, batch.extra_time(), CALL, params).await?;
    rows.first().and_then(|row| outcome(row, batch)).ok_or_else(|| link.strange(Effect::Change))?
}

fn outcome(row: &Row, batch: &Batch) -> Option<Result<Committed, StoreError>> {
    let (said, payload) = (get::<&str>(row, "said"), get::<Vec<u8>>(row, "payload"));
    let index = get::<i32>(row, "step").and_then(|step| usize::try_from(step - 1).ok());
    Some(match get::<&str>(row, "answer")? {
        answer @ ("ok" | "replayed") => Ok(Committed::Applied {
            versions: get::<Vec<i64>>(row, "versions")?.into_iter().map(i64::cast_unsigned).collect(),
            replayed: answer == "replayed",
            receipt: payload.unwrap_or_default(),
        }),
        "conflict" => Ok(Committed::Conflict { index: index?, version: said?.parse().ok()?, value: payload }),
        "fenced" => {
            Ok(Committed::Fenced { index: index?, seen: FencingToken::from_wire(said?.parse().ok()?) })
        }
        "reserved" => Ok(Committed::Reserved { index: index? }),
        "other" => {
            Err(StoreError::OtherBackend { stored: BackendId::new(said?), shown: batch.backend.clone()? })
        }
        "dimension" => Err(StoreError::Dimension { stored: said?.parse().ok()?, given: batch.dimension? }),
        _ => return None,
    })
}
