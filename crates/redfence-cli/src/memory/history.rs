//! `redfence memory history` and `restore`.

use std::sync::Arc;
use std::time::UNIX_EPOCH;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use redfence::memory::recipes::{Erased, History, HistoryError, HistoryRecord};
use redfence::memory::{Read, SharedMemory, Store};
use serde_json::{Value, json};

use super::args::RestoreArgs;
use super::print;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::{holder, output};

pub(super) fn of(store: &Arc<dyn Store>, key: &str) -> History {
    History::new(SharedMemory::shared(Arc::clone(store)), key)
}

pub(super) async fn list(global: &GlobalArgs, store: &Arc<dyn Store>, key: &str) -> Result<(), Failure> {
    // The version comes first, so that a restore at that version replaces no write which the listing has missed.
    let (Read::Value { version, .. } | Read::Missing { version }) = store.read(key, None).await? else {
        unreachable!("the read has no fence")
    };
    let records = of(store, key).records().await?;
    if global.json {
        let records: Vec<_> = records.iter().map(as_json).collect();
        return print::document("history", json!({ "key": key, "version": version, "records": records }));
    }
    output::line(format_args!("{key:?} has version {version}; records: {}", records.len()));
    for record in &records {
        output::line(as_line(record));
    }
    Ok(())
}

pub(super) async fn erase(global: &GlobalArgs, store: &Arc<dyn Store>, key: &str) -> Result<(), Failure> {
    let history = of(store, key);
    // A record that this release cannot read is erased too.
    let records = history.records().await.map_or(0, |records| records.len());
    history.erase().await?;
    let message = format!("records of {key:?} erased: {records}");
    print::result(global, "erase-history", json!({ "key": key, "records": records }), &message)
}

pub(super) async fn restore(
    global: &GlobalArgs,
    store: &Arc<dyn Store>,
    args: RestoreArgs,
) -> Result<(), Failure> {
    let history = of(store, &args.key).period(args.history.period);
    let history = history.writer("command line", &holder::process_label("restore"));
    let version = match history.restore(args.version, args.if_version).await {
        Ok(version) => version,
        Err(HistoryError::Store(error)) => return Err(error.into()),
        Err(error) => {
            let next = "redfence memory history KEY shows the current version and the recorded ones";
            return Err(Failure::new(Exit::Mismatch, error.to_string()).next(next));
        }
    };
    print::result(
        global,
        "restore",
        json!({ "key": args.key, "version": version }),
        &format!("version {version}"),
    )
}

fn as_line(record: &HistoryRecord) -> String {
    let erased = match &record.erased {
        Erased::Value(value) => format!("value: {}", print::preview(value)),
        Erased::Passage { old, new } => {
            format!("passage: {} -> {}", print::preview(old), print::preview(new))
        }
        Erased::TooLarge { bytes } => format!("value of {bytes} bytes, too large to keep"),
    };
    let time = humantime::format_rfc3339_seconds(record.time);
    let client = output::escaped(&record.client);
    let agent = output::escaped(&record.agent);
    format!("version {}\treplaced {time}\tclient {client}\tagent {agent}\t{erased}", record.version)
}

/// With the fields of the HTTP route.
fn as_json(record: &HistoryRecord) -> Value {
    let mut fields = json!({
        "version": record.version,
        "time_ms": output::millis(record.time.duration_since(UNIX_EPOCH).unwrap_or_default()),
        "client": record.client,
        "agent": record.agent,
        "kind": record.erased.kind(),
    });
    match &record.erased {
        Erased::Value(value) => fields["old"] = blob(value),
        Erased::Passage { old, new } => {
            fields["old"] = blob(old);
            fields["new"] = blob(new);
        }
        Erased::TooLarge { .. } => {}
    }
    fields
}

fn blob(bytes: &[u8]) -> Value {
    str::from_utf8(bytes).map_or_else(|_| json!({ "base64": BASE64_STANDARD.encode(bytes) }), Value::from)
}
