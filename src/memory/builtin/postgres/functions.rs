//! Replaces the stored functions that an earlier release has created.

use std::sync::atomic::Ordering;

use tokio_postgres::Row;
use tokio_postgres::types::Type;

use super::columns::get;
use super::schema;
use super::transport::Transport;
use crate::memory::store::fault::ErrorClass;
use crate::memory::{Finding, StoreError};

/// The column is added in the same transaction as the functions of 0.6.0.
const HAS_SOURCES: &str =
    "SELECT 1 FROM pg_attribute WHERE attrelid = 'redfence_value'::regclass AND attname = 'source'";

/// Returns a row if the source of the function `$1` lacks the text `$2`.
const OUTDATED: &str = "SELECT v.relowner::regrole::text AS owner, v.relnamespace::regnamespace::text AS schema,
      pg_has_role(v.relowner, 'USAGE') AND pg_has_role(p.proowner, 'USAGE') AS is_owner,
      has_schema_privilege(v.relnamespace, 'CREATE') AS may_create,
      current_setting('transaction_read_only')::bool AS is_read_only,
      EXISTS (SELECT FROM pg_class t WHERE t.relnamespace = v.relnamespace AND t.relrowsecurity
        AND t.relname IN ('redfence_store', 'redfence_value', 'redfence_operation', 'redfence_embedding')) AS has_row_security
    FROM pg_class v, pg_proc p
    WHERE v.oid = 'redfence_value'::regclass AND p.oid = to_regprocedure($1) AND strpos(p.prosrc, $2) = 0";

/// Running calls lock these tables in either order. An attempt gives way long before PostgreSQL's default
/// `deadlock_timeout` would abort such a call.
const LOCK_BOTH_TABLES: &str = "PERFORM set_config('lock_timeout', '100ms', true);
    FOR attempts_left IN REVERSE 9..0 LOOP
      BEGIN
        LOCK TABLE redfence_store, redfence_value;
        EXIT;
      EXCEPTION WHEN lock_not_available THEN
        IF attempts_left = 0 THEN RAISE; END IF;
      END;
    END LOOP;";

const FENCED_CALLS_REFUSED: &str = "the store has the functions of 0.5.0 or earlier, under which a lock holder's write \
    can erase an update, so calls with a lock's token are refused; as the owner of the tables, run redfence memory \
    upgrade --store URL";

/// The release whose functions the store has.
enum Functions {
    Current,
    /// These give the same answers, but a busy key's writes slow down between vacuums.
    Of070 {
        /// Why this client cannot replace them, and what to do.
        obstacle: Option<String>,
    },
    /// These are safe, but their expiries look like removals, and they keep all marks in the key's row.
    Of060 {
        /// Why this client cannot replace them, and what to do.
        obstacle: Option<String>,
    },
    /// These can lose an update, so they [get no fenced call](check_fencing), and are replaced even under row security.
    Before060,
}

impl Functions {
    async fn find(transport: &Transport) -> Result<Self, StoreError> {
        if !has_sources(transport).await? {
            return Ok(Self::Before060);
        }
        if let Some(row) = lacking(transport, "redfence_expire(text, integer)", "redfence_mark").await? {
            return Ok(Self::Of060 { obstacle: row_security_obstacle(&row).or_else(|| obstacle(&row)) });
        }
        if let Some(row) = lacking(transport, "redfence_begin(text)", "enable_bitmapscan").await? {
            return Ok(Self::Of070 { obstacle: obstacle(&row) });
        }
        Ok(Self::Current)
    }
}

async fn lacking(transport: &Transport, function: &str, text: &str) -> Result<Option<Row>, StoreError> {
    Ok(transport.query(OUTDATED, &[(&function, Type::TEXT), (&text, Type::TEXT)]).await?.pop())
}

fn row_security_obstacle(row: &Row) -> Option<String> {
    (get(row, "has_row_security") == Some(true)).then(|| {
        "its tables have row security, which cannot protect the new table redfence_mark: keep these \
         functions, or close the tables with REVOKE, disable their row security, and run redfence memory upgrade"
            .to_owned()
    })
}

fn obstacle(row: &Row) -> Option<String> {
    let owner = get::<&str>(row, "owner").unwrap_or_default();
    let schema = get::<&str>(row, "schema").unwrap_or_default();
    let holds = |column| get(row, column) == Some(true);
    if !holds("is_owner") {
        return Some(format!(
            "this role does not own its tables and functions: run redfence memory upgrade as {owner}"
        ));
    }
    if !holds("may_create") {
        return Some(format!(
            "this role lacks CREATE on its schema: run GRANT CREATE ON SCHEMA {schema} TO {owner}, and then \
             redfence memory upgrade"
        ));
    }
    holds("is_read_only")
        .then(|| "this connection is read-only: run redfence memory upgrade on the primary".to_owned())
}

pub(super) async fn has_sources(transport: &Transport) -> Result<bool, StoreError> {
    Ok(!transport.query(HAS_SOURCES, &[]).await?.is_empty())
}

/// Refuses a fenced call while the functions record no read versions. It asks again each time, so that a running
/// client recovers once the owner has upgraded them.
pub(super) async fn check_fencing(transport: &Transport) -> Result<(), StoreError> {
    if transport.has_sources || transport.was_upgraded.load(Ordering::Relaxed) {
        return Ok(());
    }
    if !has_sources(transport).await? {
        return Err(ErrorClass::Permanent.into_store_error(transport.store(), FENCED_CALLS_REFUSED));
    }
    transport.was_upgraded.store(true, Ordering::Relaxed);
    Ok(())
}

/// This requires the role that owns the tables. Writes nothing if the functions are current.
pub(super) async fn upgrade(transport: &Transport) -> Result<(), StoreError> {
    match Functions::find(transport).await? {
        // Only speed is at stake, so a role that cannot replace the function goes on as it did with 0.7.0.
        Functions::Current | Functions::Of070 { obstacle: Some(_) } => return Ok(()),
        Functions::Of070 { obstacle: None } => {
            return schema::install(transport, include_str!("begin.sql")).await;
        }
        Functions::Of060 { obstacle: Some(obstacle) } => {
            let problem = format!("the store keeps the functions of 0.6.0, because {obstacle}");
            return Err(ErrorClass::Permanent.into_store_error(transport.store(), problem));
        }
        Functions::Of060 { obstacle: None } => {}
        Functions::Before060 => {
            // Every function of those releases lacks the table of marks.
            let row = lacking(transport, "redfence_expire(text, integer)", "redfence_mark").await?;
            if let Some(obstacle) = row.as_ref().and_then(obstacle) {
                let problem =
                    format!("the store keeps the functions of 0.5.0 or earlier, because {obstacle}");
                return Err(ErrorClass::Permanent.into_store_error(transport.store(), problem));
            }
        }
    }
    // The table is locked so that no call runs the old functions on a row that the new ones have changed.
    let statements = format!(
        "IF NOT EXISTS ({HAS_SOURCES}) THEN
           {LOCK_BOTH_TABLES}
           {}
         END IF;
         LOCK TABLE redfence_value IN EXCLUSIVE MODE;
         {}
         {}
         {}
         {}",
        include_str!("sources.sql"),
        include_str!("begin.sql"),
        include_str!("marks.sql"),
        include_str!("functions.sql"),
        include_str!("expire.sql")
    );
    schema::install(transport, &statements).await
}

/// Says how to upgrade the functions, unless they are current.
pub(super) async fn finding(transport: &Transport) -> Result<Option<Finding>, StoreError> {
    Ok(match Functions::find(transport).await? {
        Functions::Current => None,
        Functions::Of070 { obstacle } => {
            let advice = obstacle.unwrap_or_else(|| "run redfence memory upgrade".to_owned());
            let message = format!(
                "with the functions of 0.7.0, a busy key's writes slow down between vacuums; {advice}"
            );
            Some(Finding::info("store-upgrade-optional", message))
        }
        Functions::Of060 { obstacle } => {
            let advice = obstacle.unwrap_or_else(|| "run redfence memory upgrade".to_owned());
            let message = format!("the store has the functions of 0.6.0, and an upgrade is due; {advice}");
            Some(Finding::warning("store-upgrade", message))
        }
        Functions::Before060 => Some(Finding::warning("store-functions", FENCED_CALLS_REFUSED)),
    })
}
