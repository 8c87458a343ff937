//! Tables and functions in the database, created by the first client.

use std::time::Duration;

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

use super::columns::words;
use super::definitions::{MIGRATIONS, function_names};
use super::document::document;
use super::encoding::KeyEncoding;
use super::fault::{SideEffect, convert_error};
use super::transport::{Params, Transport};
use super::{damage, privileges};
use crate::memory::builtin::upgrade;
use crate::memory::store::fault::ErrorClass;
use crate::memory::store::key_range::upgrade_marker;
use crate::memory::{StoreError, StoreOptions};

const SCHEMA_VERSION: i64 = MIGRATIONS.len() as i64;

/// A migration rewrites every value, so the timeout of a request is too short for it.
pub(super) const MIGRATION_TIMEOUT: Duration = Duration::from_hours(1);

const MIGRATION_LOCK: &str = "pg_advisory_xact_lock(8242550271131771238)";
const VERSION: &str = "SELECT schema_version FROM redfence_store";
const STORE_SCHEMAS: &str =
    "SELECT schemaname::text, schemaname = current_schema(), quote_ident(schemaname) FROM pg_tables
    WHERE tablename = 'redfence_store' AND schemaname = ANY (current_schemas(false))
    ORDER BY array_position(current_schemas(false), schemaname)";

/// Creates or migrates the schema. Writes nothing if it is up to date.
pub(super) async fn prepare(transport: &Transport, options: &StoreOptions) -> Result<(), StoreError> {
    let store = transport.store();
    let schemas = transport.query(STORE_SCHEMAS, &[]).await?;
    let found = match schemas.first() {
        None => {
            require_schema(transport).await?;
            reject_dropped_store(transport).await?;
            0
        }
        Some(row) => {
            transport.found_schema.get_or_init(|| row.try_get(2).unwrap_or_default());
            let version = match transport.store_row(VERSION).await {
                Ok(row) => row.try_get(0).ok(),
                Err(error) => return Err(privileges::explain(transport, error).await),
            };
            let version = version.ok_or_else(|| transport.unexpected_reply(SideEffect::None))?;
            // Clients of schema 1 used a store from any schema in `search_path`. Keep using it, but warn,
            // because the user may have meant a separate store.
            if let (Ok(schema), Ok(false)) = (row.try_get::<_, &str>(0), row.try_get(1)) {
                tracing::warn!(
                    store,
                    schema,
                    "using the store in a later schema of search_path; list only one schema for a separate store"
                );
            }
            version
        }
    };
    match found {
        SCHEMA_VERSION => return Ok(()),
        0..SCHEMA_VERSION => options.check_migration_allowed(store, found)?,
        _ => return Err(StoreError::Schema { store: store.to_owned(), found, known: SCHEMA_VERSION }),
    }
    let session = transport.dedicated_session().await?;
    let found =
        match tokio::time::timeout(MIGRATION_TIMEOUT, migrate(&session.client, &transport.begin())).await {
            Ok(migrated) => migrated.map_err(|error| convert_error(store, SideEffect::None, error))?,
            Err(elapsed) => return Err(ErrorClass::Transient.into_store_error(store, elapsed)),
        };
    upgrade::log_migration(store, found, SCHEMA_VERSION);
    Ok(())
}

/// Fails if there is no schema in which a store could be, or be created.
async fn require_schema(transport: &Transport) -> Result<(), StoreError> {
    let query = "SELECT current_setting('search_path'), current_user::text, EXISTS (
          SELECT FROM pg_namespace
          WHERE quote_ident(nspname) = ANY (regexp_split_to_array(current_setting('search_path'), ' *, *'))
        ) WHERE current_schema() IS NULL";
    let Some(row) = transport.query(query, &[]).await?.pop() else { return Ok(()) };
    let (Ok(path), Ok(role)) = (row.try_get::<_, &str>(0), row.try_get::<_, &str>(1)) else {
        return Err(transport.unexpected_reply(SideEffect::None));
    };
    let schema = match transport.schema() {
        Some(_) => format!("the schema {path}"),
        None => format!("the schema in search_path ({path})"),
    };
    Err(match row.try_get(2) {
        Ok(true) => ErrorClass::Denied
            .into_store_error(transport.store(), format!("{role} lacks the USAGE privilege on {schema}")),
        _ => ErrorClass::Permanent
            .into_store_error(transport.store(), format!("{schema} does not exist; run CREATE SCHEMA first")),
    })
}

async fn reject_dropped_store(transport: &Transport) -> Result<(), StoreError> {
    let Some(row) = transport.query(damage::CURRENT_SCHEMA, &[]).await?.pop() else { return Ok(()) };
    transport.found_schema.get_or_init(|| row.try_get(0).unwrap_or_default());
    match row.try_get(1) {
        Ok(true) => Err(transport.damaged("redfence_store does not exist")),
        _ => Ok(()),
    }
}

/// A statement that clears the current schema for a new store.
pub(super) fn drop_leftovers() -> String {
    damage::drop_functions(&function_names())
}

/// Runs PL/pgSQL statements that change the schema of a store in use, in one transaction.
pub(super) async fn install(transport: &Transport, statements: &str) -> Result<(), StoreError> {
    // The lock timeout is short because writers queue behind a waiting ALTER TABLE, for example during a backup.
    let statement = format!(
        "DO $install$ BEGIN
           PERFORM set_config('lock_timeout', '{}', true), {MIGRATION_LOCK};
           PERFORM redfence_begin('1s');
           PERFORM set_config('search_path', relnamespace::regnamespace::text, true)
             FROM pg_class WHERE oid = 'redfence_store'::regclass;
           PERFORM set_config('enable_seqscan', 'on', true);
           {}
         EXCEPTION WHEN lock_not_available THEN
           RAISE lock_not_available USING MESSAGE = 'a long transaction holds a lock on the tables of the store; '
             'when it has ended, run redfence memory upgrade';
         END $install$",
        transport.lock_timeout_ms,
        privileges::preserving(statements)
    );
    transport.run(SideEffect::Change, &[], MIGRATION_TIMEOUT, &statement, &[]).await.map(drop)
}

/// Migrates in one transaction, and returns the previous version. Concurrent clients wait for it and then
/// find nothing to do.
async fn migrate(client: &Client, begin: &str) -> Result<i64, Error> {
    client.batch_execute(&format!("{begin}; SELECT {MIGRATION_LOCK}")).await?;
    let mut found = 0_i64;
    if let Some(row) = client.query_typed(STORE_SCHEMAS, &[]).await?.first() {
        let enter = "SELECT set_config('search_path', quote_ident($1), true)";
        client.query_typed(enter, &[(&row.try_get::<_, &str>(0)?, Type::TEXT)]).await?;
        found = client.query_typed_one(VERSION, &[]).await?.try_get(0)?;
    } else {
        client.batch_execute(&drop_leftovers()).await?;
    }
    for (version, step) in (1..).zip(MIGRATIONS) {
        if version <= found {
            continue;
        }
        let step = match found {
            0 => format!("DO $migrate$ {} $migrate$", privileges::closing(step)),
            _ => format!("DO $migrate$ {} $migrate$", privileges::preserving(step)),
        };
        client
            .batch_execute(&format!("{step}; UPDATE redfence_store SET schema_version = {version}"))
            .await?;
    }
    if found == 1 {
        let keys = KeyEncoding::of(&client.query_typed_one(KeyEncoding::QUERY, &[]).await?)?;
        fill_search_columns(client).await?;
        if matches!(keys, KeyEncoding::Escaped) {
            for row in client.query_typed("SELECT key FROM redfence_value WHERE key ~ '[^ -~]'", &[]).await? {
                let key: &str = row.try_get(0)?;
                let rename = "UPDATE redfence_value SET key = $2 WHERE key = $1";
                client.query_typed(rename, &[(&key, Type::TEXT), (&keys.encode(key), Type::TEXT)]).await?;
            }
        }
        let insert_marker =
            "INSERT INTO redfence_value (key, value, version) VALUES ($1, '1', 1) ON CONFLICT DO NOTHING";
        client.query_typed(insert_marker, &[(&keys.encode(&upgrade_marker()), Type::TEXT)]).await?;
    }
    client.batch_execute("COMMIT").await.map(|()| found)
}

async fn fill_search_columns(client: &Client) -> Result<(), Error> {
    let page = "SELECT id, key, value FROM (
          SELECT id, key, value, sum(length(value)) OVER (ORDER BY id) - length(value) AS before
          FROM redfence_value WHERE id > $1 AND value IS NOT NULL ORDER BY id LIMIT 1000
        ) page WHERE before < 4000000 ORDER BY id";
    let update = "UPDATE redfence_value v SET document = u.document::jsonb, words = u.words
        FROM unnest($1, $2, $3) u (id, document, words) WHERE v.id = u.id";
    let mut after = 0_i64;
    loop {
        let mut ids = Vec::<i64>::new();
        let mut documents = Vec::new();
        let mut texts = Vec::new();
        for row in client.query_typed(page, &[(&after, Type::INT8)]).await? {
            let key = row.try_get(1)?;
            let value = row.try_get(2)?;
            ids.push(row.try_get(0)?);
            documents.push(document(key, value));
            texts.push(words(key, value));
        }
        let Some(last) = ids.last() else { return Ok(()) };
        after = *last;
        let params: Params<'_> =
            &[(&ids, Type::INT8_ARRAY), (&documents, Type::TEXT_ARRAY), (&texts, Type::BYTEA_ARRAY)];
        client.query_typed(update, params).await?;
    }
}

/// Converts the embeddings to pgvector's type if that is possible. Returns the extension's quoted
/// schema, or the reason why the store cannot search by vector.
pub(super) async fn enable_vectors(
    transport: &Transport,
    options: &StoreOptions,
) -> Result<Result<String, String>, StoreError> {
    if let Some(schema) = vector_schema(transport).await? {
        return Ok(Ok(schema));
    }
    let missing = |why: &str| format!("this store cannot search by vector: {why}");
    if transport.query("SELECT 1 FROM pg_available_extensions WHERE name = 'vector'", &[]).await?.is_empty() {
        return Ok(Err(missing("install pgvector on the server and reopen the store")));
    }
    let advice = missing("run CREATE EXTENSION vector, and reopen the store as the owner of its tables");
    if options.existing_only {
        return Ok(Err(advice));
    }
    // Create the extension in `public`, so that dropping one store's schema does not also drop the embeddings
    // of other stores.
    let convert = format!(
        "DO $$ BEGIN
           PERFORM redfence_begin('{}'), {MIGRATION_LOCK};
           CREATE EXTENSION IF NOT EXISTS vector SCHEMA public;
           EXECUTE format('ALTER TABLE redfence_embedding ALTER embedding TYPE %s.vector',
             (SELECT extnamespace::regnamespace FROM pg_extension WHERE extname = 'vector'));
         END $$",
        transport.lock_timeout_ms
    );
    let advice = match transport.run(SideEffect::Change, &[], MIGRATION_TIMEOUT, &convert, &[]).await {
        Ok(_) => advice,
        Err(error) => format!("{advice} ({})", error.with_causes()),
    };
    Ok(vector_schema(transport).await?.ok_or(advice))
}

async fn vector_schema(transport: &Transport) -> Result<Option<String>, StoreError> {
    let column =
        "SELECT typnamespace::regnamespace::text FROM pg_attribute JOIN pg_type t ON t.oid = atttypid
        WHERE attrelid = 'redfence_embedding'::regclass AND typname = 'vector'";
    Ok(transport.query(column, &[]).await?.first().and_then(|row| row.try_get(0).ok()))
}
