//! Finds and counts removed keys, and records those from before the [`upgrade`](crate::memory::builtin::upgrade).

use tokio_postgres::types::Type;

use super::fault::SideEffect;
use super::schema::MIGRATION_TIMEOUT;
use super::transport::{Params, Transport};
use crate::memory::StoreError;
use crate::memory::builtin::upgrade::{BEFORE_UPGRADE, COMPLETED_VERSION, NEVER_PRUNED};
use crate::memory::store::key_range::{KeyRange, upgrade_marker};
use crate::memory::store::removed_scan::{RemovedKeys, SCAN_SIZE};

const NEEDS_RECORDING: &str = "SELECT 1 FROM redfence_value v WHERE v.key = $1
    AND NOT EXISTS (SELECT FROM redfence_operation o WHERE o.value_id = v.id AND o.operation = $2)";

/// Adds `BEFORE_UPGRADE` to the upgrade marker and to the removed keys. If two clients run this at once, the
/// second waits for the first at the marker's row, and then inserts nothing.
const RECORD_REMOVED_KEYS: &str = "WITH marker AS (
      INSERT INTO redfence_operation (value_id, version, operation)
      SELECT id, $3, $2 FROM redfence_value WHERE key = $1
      ON CONFLICT DO NOTHING RETURNING 1
    ), removed AS (
      INSERT INTO redfence_operation (value_id, version, operation)
      SELECT id, $3, $2 FROM redfence_value
      WHERE EXISTS (SELECT FROM marker) AND value IS NULL AND version >= $4 AND strpos(key, '/') > 0
      ON CONFLICT DO NOTHING RETURNING 1
    )
    SELECT count(*) FROM removed";

/// Returns the number of keys. Writes nothing if they are recorded already.
pub(super) async fn record(transport: &Transport) -> Result<u64, StoreError> {
    let marker = transport.key_encoding.encode(&upgrade_marker());
    let operation_id = BEFORE_UPGRADE.0.to_be_bytes().to_vec();
    let params: Params<'_> = &[
        (&marker, Type::TEXT),
        (&operation_id, Type::BYTEA),
        (&NEVER_PRUNED, Type::INT8),
        (&COMPLETED_VERSION.cast_signed(), Type::INT8),
    ];
    match transport.query(NEEDS_RECORDING, &params[..2]).await {
        Ok(rows) if !rows.is_empty() => {}
        // A role that cannot read these tables cannot tell that anything is due.
        Ok(_) | Err(StoreError::Denied { .. }) => return Ok(0),
        Err(error) => return Err(error),
    }
    let rows = transport.run(SideEffect::Change, &[], MIGRATION_TIMEOUT, RECORD_REMOVED_KEYS, params).await?;
    let count = rows.first().and_then(|row| row.try_get(0).ok());
    count.map(i64::cast_unsigned).ok_or_else(|| transport.unexpected_reply(SideEffect::Change))
}

pub(super) async fn scan(transport: &Transport, range: KeyRange) -> Result<RemovedKeys, StoreError> {
    let KeyRange { from, to } = transport.key_encoding.range(range);
    let statement = format!(
        "SELECT key, version, value IS NULL FROM redfence_value WHERE key >= $1 AND key < $2 ORDER BY key LIMIT {SCAN_SIZE}"
    );
    let rows = transport.query(&statement, &[(&from, Type::TEXT), (&to, Type::TEXT)]).await?;
    let decode = |row: &tokio_postgres::Row| {
        let key = transport.key_encoding.decode(row.try_get(0).ok()?)?;
        Some((key, row.try_get::<_, i64>(1).ok()?.cast_unsigned(), row.try_get(2).ok()?))
    };
    let rows: Option<Vec<_>> = rows.iter().map(decode).collect();
    rows.map(RemovedKeys::among).ok_or_else(|| transport.unexpected_reply(SideEffect::None))
}

/// Reads a sample of about 16 MB. That is the whole table of a small store, so the count is then exact.
pub(super) async fn count(transport: &Transport) -> Result<u64, StoreError> {
    let KeyRange { to, .. } = transport.key_encoding.range(KeyRange::new("", None, None));
    let percent = "least(100, 100 * 16e6 / (1 + pg_relation_size('redfence_value')))";
    let statement = format!(
        "SELECT (count(*) * 100 / {percent})::bigint FROM redfence_value TABLESAMPLE SYSTEM ({percent})
         WHERE value IS NULL AND key < $1"
    );
    let rows = transport.query(&statement, &[(&to, Type::TEXT)]).await?;
    let count = rows.first().and_then(|row| row.try_get(0).ok());
    count.map(i64::cast_unsigned).ok_or_else(|| transport.unexpected_reply(SideEffect::None))
}
