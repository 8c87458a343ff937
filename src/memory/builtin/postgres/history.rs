//! Deletes expired operation IDs.

use std::time::Duration;

use redfence_proto::memory::REMEMBERED_FOR;
use tokio_postgres::types::Type;

use super::columns::get;
use super::fault::SideEffect;
use super::schema;
use super::transport::{Params, Transport};
use crate::memory::StoreError;

const CHUNK_SIZE: i64 = 2000;

/// Adds a column for the time of each operation, and makes every commit drop a few expired operations. This
/// requires the role that owns the tables. Writes nothing if the column exists.
pub(super) async fn enable(transport: &Transport) -> Result<(), StoreError> {
    let enabled =
        "SELECT 1 FROM pg_attribute WHERE attrelid = 'redfence_operation'::regclass AND attname = 'recorded'";
    if !transport.query(enabled, &[]).await?.is_empty() {
        return Ok(());
    }
    let statements = include_str!("history.sql").replace("{seconds}", &REMEMBERED_FOR.as_secs().to_string());
    schema::install(transport, &format!("IF NOT EXISTS ({enabled}) THEN\n{statements}END IF;")).await
}

/// Drops all expired operations, and returns their number.
pub(super) async fn purge(transport: &Transport) -> Result<u64, StoreError> {
    enable(transport).await?;
    let statement = "SELECT redfence_purge_history($2) AS purged FROM redfence_begin($1)";
    let mut total = 0;
    loop {
        let params: Params<'_> = &[(&transport.lock_timeout_ms, Type::TEXT), (&CHUNK_SIZE, Type::INT8)];
        let rows = transport.run(SideEffect::Change, &[], Duration::ZERO, statement, params).await?;
        let purged = rows.first().and_then(|row| get::<i64>(row, "purged"));
        let purged = purged.ok_or_else(|| transport.unexpected_reply(SideEffect::Change))?;
        total += purged.cast_unsigned();
        if purged < CHUNK_SIZE {
            return Ok(total);
        }
    }
}
