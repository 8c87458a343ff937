//! The call of `redfence_commit`.

use tokio_postgres::Row;
use tokio_postgres::types::{ToSql, Type};

use super::columns::{get, words};
use super::document::document;
use super::fault::SideEffect;
use super::transport::{Afterwards, LARGE_BYTES, Params, Transport};
use crate::memory::builtin::batch::{PutKind, ValidatedCommit, ValidatedPut};
use crate::memory::store::error::invalid;
use crate::memory::{BackendId, Committed, StoreError};
use crate::proto::FencingToken;

/// A message has at most 1 GiB, and each value is sent in up to three forms.
const MAX_BYTES: usize = 300 << 20;

const COMMIT_STATEMENT: &str = "SELECT * FROM redfence_commit(
    $1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18, $19, $20, $21, $22, $23,
    $24, $25)";

/// As `COMMIT_STATEMENT`, with the parameters of [`ComputedParams`].
const COMPUTED_STATEMENT: &str = "SELECT *,
      CASE WHEN answer = 'ok' THEN redfence_set_computed($27, $28, $29, $30, $31, $32, $33) END AS computed
    FROM redfence_commit(
      redfence_before_computed($1, $26), $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17, $18,
      $19, $20, $21, $22, $23, $24, $25)";

/// The computed embeddings of a commit. Each list but the last has one element for each put that has some.
#[derive(Default)]
struct ComputedParams {
    /// The dimension that an empty store adopts.
    dimension: Option<i32>,
    keys: Vec<String>,
    versions: Vec<Option<i64>>,
    updates: Vec<Option<i64>>,
    sources: Vec<String>,
    widths: Vec<i32>,
    dimensions: Vec<i32>,
    components: Vec<f32>,
}

impl ComputedParams {
    fn of(transport: &Transport, batch: &ValidatedCommit) -> Self {
        let mut params = Self::default();
        for put in &batch.puts {
            let Some(computed) = &put.computed else { continue };
            params.keys.push(transport.key_encoding.encode(&put.key));
            params.versions.push((put.kind == PutKind::Check).then_some(put.origin.version.cast_signed()));
            params.updates.push(put.origin.updated);
            params.sources.push(computed.source.to_json());
            params.widths.push(computed.vectors.len() as i32);
            params.dimensions.push(computed.vectors.first().map_or(0, Vec::len) as i32);
            params.components.extend(computed.vectors.iter().flatten());
        }
        // Supplied embeddings take precedence, and the commit then locks the dimension itself.
        let dimension = match batch.dimension {
            Some(_) => None,
            None => params.dimensions.iter().copied().find(|dimension| *dimension > 0),
        };
        Self { dimension, ..params }
    }

    fn params(&self) -> [(&(dyn ToSql + Sync), Type); 8] {
        [
            (&self.dimension, Type::INT4),
            (&self.keys, Type::TEXT_ARRAY),
            (&self.versions, Type::INT8_ARRAY),
            (&self.updates, Type::INT8_ARRAY),
            (&self.sources, Type::TEXT_ARRAY),
            (&self.widths, Type::INT4_ARRAY),
            (&self.dimensions, Type::INT4_ARRAY),
            (&self.components, Type::FLOAT4_ARRAY),
        ]
    }
}

pub(super) async fn commit(transport: &Transport, batch: &ValidatedCommit) -> Result<Committed, StoreError> {
    fn per_put<'a, T>(batch: &'a ValidatedCommit, field: fn(&'a ValidatedPut) -> T) -> Vec<T> {
        batch.puts.iter().map(field).collect()
    }

    if batch.bytes() > MAX_BYTES {
        return Err(invalid("a commit or import to PostgreSQL can have at most 300 MiB; split it"));
    }
    let mut afterwards = Afterwards::Reuse;
    let mut _permit = None;
    // The three forms, and the driver's two copies of them, take about ten times a value's size.
    if batch.bytes() > LARGE_BYTES {
        afterwards = Afterwards::Close;
        _permit = Some(transport.large_commit_permit(batch.extra_time()).await?);
    }
    let keys = per_put(batch, |put| put.key.as_str());
    let components: Vec<f32> =
        batch.puts.iter().flat_map(|put| put.embeddings.iter().flatten().flatten()).copied().collect();
    let params: Params<'_> = &[
        (&transport.lock_timeout_ms, Type::TEXT),
        (&batch.operation_id.0.to_be_bytes().to_vec(), Type::BYTEA),
        (&batch.backend.as_ref().map(BackendId::as_str), Type::TEXT),
        (&batch.dimension.map(|dimension| dimension as i32), Type::INT4),
        (&(batch.purge_limit() as i64), Type::INT8),
        (&keys.iter().map(|key| transport.key_encoding.encode(key)).collect::<Vec<_>>(), Type::TEXT_ARRAY),
        (&per_put(batch, |put| put.kind.name()), Type::TEXT_ARRAY),
        (&per_put(batch, |put| put.value.as_deref()), Type::BYTEA_ARRAY),
        (&per_put(batch, |put| document(&put.key, put.value.as_ref()?)), Type::TEXT_ARRAY),
        (&per_put(batch, |put| words(&put.key, put.value.as_ref()?)), Type::BYTEA_ARRAY),
        (&per_put(batch, |put| put.expected.map(u64::cast_signed)), Type::INT8_ARRAY),
        (&per_put(batch, |put| Some(put.fence.as_ref()?.token.get().to_string())), Type::TEXT_ARRAY),
        (
            &per_put(batch, |put| Some(put.fence.as_ref()?.lock().unwrap_or_default().as_bytes())),
            Type::BYTEA_ARRAY,
        ),
        (&per_put(batch, |put| Some(put.embeddings.as_ref()?.len() as i32)), Type::INT4_ARRAY),
        (&components, Type::FLOAT4_ARRAY),
        (&per_put(batch, |put| put.keeps_expiry), Type::BOOL_ARRAY),
        (&per_put(batch, |put| put.ttl), Type::INT8_ARRAY),
        (&per_put(batch, |put| put.receipt.as_slice()), Type::BYTEA_ARRAY),
        (&per_put(batch, |put| put.yields), Type::BOOL_ARRAY),
        (&per_put(batch, |put| put.origin.version.cast_signed()), Type::INT8_ARRAY),
        (&per_put(batch, |put| put.origin.created), Type::INT8_ARRAY),
        (&per_put(batch, |put| put.origin.updated), Type::INT8_ARRAY),
        (&per_put(batch, |put| put.origin.expires), Type::INT8_ARRAY),
        (&per_put(batch, |put| put.stamped), Type::BOOL_ARRAY),
        (&per_put(batch, |put| Some(put.conditions().mark_if_stale()?.get().to_string())), Type::TEXT_ARRAY),
    ];
    let computed = ComputedParams::of(transport, batch);
    let (statement, params) = match transport.has_sources && !computed.keys.is_empty() {
        true => (COMPUTED_STATEMENT, [params, &computed.params()].concat()),
        false => (COMMIT_STATEMENT, params.to_vec()),
    };
    let rows = transport
        .run_then(afterwards, SideEffect::Change, &keys, batch.extra_time(), statement, &params)
        .await?;
    rows.first()
        .and_then(|row| outcome(row, batch))
        .ok_or_else(|| transport.unexpected_reply(SideEffect::Change))?
}

fn outcome(row: &Row, batch: &ValidatedCommit) -> Option<Result<Committed, StoreError>> {
    let detail = get::<&str>(row, "said");
    let payload = get::<Vec<u8>>(row, "payload");
    let index = get::<i32>(row, "step").and_then(|put| usize::try_from(put - 1).ok());
    Some(match get::<&str>(row, "answer")? {
        tag @ ("ok" | "replayed") => Ok(Committed::Applied {
            versions: get::<Vec<i64>>(row, "versions")?.into_iter().map(i64::cast_unsigned).collect(),
            replayed: tag == "replayed",
            receipt: payload.unwrap_or_default(),
        }),
        "conflict" => {
            Ok(Committed::Conflict { index: index?, version: detail?.parse().ok()?, value: payload })
        }
        "fenced" => {
            Ok(Committed::Fenced { index: index?, seen: FencingToken::from_wire(detail?.parse().ok()?) })
        }
        "reserved" => Ok(Committed::Reserved { index: index? }),
        "other" => {
            Err(StoreError::OtherBackend { stored: BackendId::new(detail?), shown: batch.backend.clone()? })
        }
        "dimension" => Err(StoreError::Dimension { stored: detail?.parse().ok()?, given: batch.dimension? }),
        _ => return None,
    })
}
