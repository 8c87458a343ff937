//! Conversions between entries and columns.

use std::error::Error;

use serde_json::Value;
use tokio_postgres::Row;
use tokio_postgres::types::{FromSql, Type};

use super::encoding::escaped;
use crate::memory::store::entry::{Metadata, with_source};
use crate::memory::{Entry, Read, is_reserved, searchable_text};

/// The column that text search examines.
pub(super) fn words(key: &str, value: &[u8]) -> Option<Vec<u8>> {
    (!is_reserved(key)).then(|| searchable_text(key, value).into_bytes())
}

pub(super) fn escaped_json(json: Value) -> Value {
    match json {
        Value::String(text) => Value::String(escaped(text)),
        Value::Array(items) => items.into_iter().map(escaped_json).collect(),
        Value::Object(fields) => {
            fields.into_iter().map(|(name, value)| (escaped(name), escaped_json(value))).collect()
        }
        scalar => scalar,
    }
}

/// A column, unless it is null or absent.
pub(super) fn get<'a, T: FromSql<'a>>(row: &'a Row, column: &str) -> Option<T> {
    row.try_get::<_, Option<T>>(column).ok().flatten()
}

/// Decodes an entry.
pub(super) fn read(row: &Row, key: &str) -> Option<Read<Entry>> {
    let metadata = Metadata {
        version: get::<i64>(row, "version")?.cast_unsigned(),
        created: get(row, "created"),
        updated: get(row, "updated"),
        expires: get(row, "expires"),
        ttl: get(row, "ttl"),
    };
    let embeddings = row.try_get::<_, Option<Matrix>>("embeddings").ok()?.unwrap_or_default().0;
    let source = get(row, "source").and_then(|json| serde_json::from_str(json).ok());
    Some(with_source(metadata.read(key, row.try_get("value").ok()?, embeddings), source))
}

/// A two-dimensional `real[]` without nulls. The client library decodes only one dimension.
#[derive(Default)]
struct Matrix(Vec<Vec<f32>>);

impl FromSql<'_> for Matrix {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Self, Box<dyn Error + Sync + Send>> {
        // The header: dimensions, a null flag, the element type, and each dimension's length and base.
        let [[0, 0, 0, 2], [0, 0, 0, 0], _, _, _, width, _, cells @ ..] = raw.as_chunks::<4>().0 else {
            return Err("not a matrix".into());
        };
        let rows = cells.as_chunks::<2>().0.chunks(usize::try_from(u32::from_be_bytes(*width).max(1))?);
        Ok(Self(
            rows.map(|row| row.iter().map(|[_length, number]| f32::from_be_bytes(*number)).collect())
                .collect(),
        ))
    }

    fn accepts(kind: &Type) -> bool {
        *kind == Type::FLOAT4_ARRAY
    }
}
