//! A store whose tables were dropped or emptied, as by a migration tool or a test fixture.
//!
//! It is never created again silently, because its versions and recorded tokens would start again. The function
//! `redfence_moving` outlasts the tables, and shows that a store was there.

use tokio_postgres::Client;
use tokio_postgres::error::{DbError, SqlState};
use tokio_postgres::types::Type;

use crate::memory::StoreError;
use crate::memory::store::fault::ErrorClass;

const TABLES: [&str; 4] = ["redfence_embedding", "redfence_operation", "redfence_value", "redfence_store"];

/// The quoted name of the current schema, and whether it has the function without the tables.
pub(super) const CURRENT_SCHEMA: &str = "SELECT quote_ident(n.nspname),
      EXISTS (SELECT FROM pg_proc WHERE pronamespace = n.oid AND proname = 'redfence_moving')
      AND NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = n.oid AND relname = 'redfence_store')
    FROM pg_namespace n WHERE n.nspname = current_schema()";

/// A `FROM` item with one row, or with none if the store was emptied. Reads join it to tell that from a missing key.
pub(super) const STORE_ROW: &str = "(SELECT FROM redfence_store LIMIT 1) store";

/// The message of `redfence_begin` for a store without its row.
pub(super) const EMPTY: &str = "redfence_store is empty";

/// Whether such damage has caused this error. A table also seems to be missing if its schema was renamed, or the
/// role may no longer use it.
pub(super) async fn explains(error: &DbError, client: &Client, schema: &str) -> bool {
    if *error.code() != SqlState::UNDEFINED_TABLE {
        return false;
    }
    let lacks_table = "SELECT FROM pg_namespace n, unnest($2) name WHERE quote_ident(n.nspname) = $1
        AND NOT EXISTS (SELECT FROM pg_class WHERE relnamespace = n.oid AND relname = name)";
    let tables = &TABLES[..];
    error.message() == EMPTY
        || client
            .query_typed(lacks_table, &[(&schema, Type::TEXT), (&tables, Type::TEXT_ARRAY)])
            .await
            .is_ok_and(|rows| !rows.is_empty())
}

/// The error for such a store in `schema`, which is quoted.
pub(super) fn error(store: &str, schema: &str, cause: &str) -> StoreError {
    // The table of marks is missing from a store that still has the functions of 0.6.0.
    let tables = ["redfence_mark"].iter().chain(&TABLES).map(|table| format!("{schema}.{table}"));
    let tables = tables.collect::<Vec<_>>().join(", ");
    let problem = format!(
        "its tables were dropped or emptied, perhaps by a migration tool or a test fixture ({cause}). Stop its \
         clients. Restore a backup into a separate database, so that no other data goes back in time, and export the store \
         from there. Then discard what this store still holds with `DROP TABLE IF EXISTS {tables}; DROP FUNCTION IF EXISTS \
         {schema}.redfence_moving()`, and import the export. Such tools leave a new store alone if its URL has schema=NAME"
    );
    ErrorClass::Permanent.into_store_error(store, problem)
}

/// A statement that drops the other functions of a discarded store.
pub(super) fn drop_functions(names: &[&str]) -> String {
    format!(
        "DO $drop$ DECLARE leftover regprocedure; BEGIN
           FOR leftover IN SELECT p.oid FROM pg_proc p JOIN pg_namespace n ON n.oid = p.pronamespace
             WHERE n.nspname = current_schema() AND p.proname = ANY ('{{{}}}')
           LOOP
             EXECUTE format('DROP FUNCTION %s', leftover);
           END LOOP;
         END $drop$",
        names.join(",")
    )
}
