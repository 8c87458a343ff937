//! `redfence memory get` and `put`, which an enclosing `redfence run` protects.

use redfence::memory::recipes::has_only_expired;
use redfence::memory::{Committed, Expiry, Fetch, Put, Read, Store, StoreError, new_operation};
use redfence_proto::memory::read_version::Rank;
use serde_json::json;

use super::args::PutArgs;
use super::run_reads::RunReads;
use super::{files, print};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
#[cfg(unix)]
use crate::run::enclosing_fence;

pub(super) async fn get(
    global: &GlobalArgs,
    store: &dyn Store,
    reads: &RunReads,
    key: &str,
) -> Result<(), Failure> {
    let fence = enclosing_fence(global, key);
    let mut options = Fetch::default().with_embeddings();
    options.fence = fence.as_ref();
    let (version, entry) = match store.fetch(key, options).await? {
        Read::Value { value, version } => (version, Some(value)),
        Read::Missing { version } => (version, None),
        Read::Fenced { .. } => return Err(fenced(key, "read")),
    };
    let noted = reads.note_read(key, version, Rank::Leased);
    // With a token, the store has recorded the version too.
    if fence.is_none() {
        noted?;
    }
    match entry {
        Some(entry) if global.json => print::document("get", print::record(&entry)),
        Some(entry) => print::value(&entry.value),
        None => Err(Failure::new(Exit::Mismatch, format!("there is no value at {key:?}"))),
    }
}

pub(super) async fn put(
    global: &GlobalArgs,
    store: &dyn Store,
    reads: &RunReads,
    args: PutArgs,
) -> Result<(), Failure> {
    let value = match &args.file {
        Some(file) => files::value(file)?,
        None => args.value.unwrap_or_default().into_bytes(),
    };
    let key = &args.key;
    let fence = enclosing_fence(global, key);
    // Look only now: in a pipeline, `get` has ended once the value is complete.
    let read_version = match reads.version(key) {
        _ if args.if_version.is_some() || args.if_absent => None,
        Err(_) if fence.is_some() => None,
        remembered => remembered?,
    };
    let based_on = args.if_version.or(read_version);
    let mut put = Put::set(key, &value);
    if based_on.is_some() {
        put = put.keeping();
    }
    if !args.embedding.is_empty() {
        put = put.embeddings(&args.embedding);
    }
    if let Some(ttl) = args.ttl {
        put = put.expiry(Expiry::After(ttl));
    }
    put.fence = fence.as_ref();
    put.expected = based_on;
    let committed = loop {
        if args.if_absent {
            let Read::Missing { version } = store.read(key, None).await? else {
                return Err(Failure::new(
                    Exit::Mismatch,
                    format!("{key:?} has a value; nothing was written"),
                ));
            };
            put.expected = Some(version);
        }
        match commit(global, store, put).await? {
            // The other writer may have removed the value again.
            Committed::Conflict { .. } if args.if_absent => {}
            // An expiry is no change by another writer.
            Committed::Conflict { version, value: None, .. }
                if has_only_expired(store, key, read_version, version).await? =>
            {
                put.expected = Some(version);
            }
            committed => break committed,
        }
    };
    match committed {
        Committed::Applied { versions, .. } => {
            let version = versions[0];
            reads.note_write(key, based_on, version);
            print::result(
                global,
                "put",
                json!({ "key": key, "version": version }),
                &format!("version {version}"),
            )
        }
        Committed::Conflict { .. } if read_version.is_some() => {
            reads.note_refusal(key);
            let what = format!("{key:?} was not written: it has changed since this run read it");
            Err(Failure::new(Exit::Lost, what).next("get it again, and compute the new value from that"))
        }
        Committed::Conflict { version, .. } => {
            Err(Failure::new(Exit::Mismatch, format!("{key:?} has version {version}; nothing was written")))
        }
        Committed::Fenced { .. } => Err(fenced(key, "written")),
        other => Err(Failure::new(Exit::Internal, format!("unexpected answer from the store: {other:?}"))),
    }
}

/// Adds the embeddings that a shared server computes, if the value has none.
#[cfg_attr(not(all(unix, feature = "serve")), allow(unused_variables))]
async fn commit(global: &GlobalArgs, store: &dyn Store, put: Put<'_>) -> Result<Committed, StoreError> {
    #[cfg(all(unix, feature = "serve"))]
    if let (Some(server), redfence::memory::Action::Set(value)) = (&global.store_server, put.action)
        && let Some(kept_version) = match put.embeddings {
            redfence::memory::Embeddings::Keep => Some(put.expected),
            redfence::memory::Embeddings::Set(given) => given.is_empty().then_some(None),
        }
        && let embeddings = redfence_server::Embeddings::new(Some(crate::remote_store::embedder(server)))
        && let Some(computed) = embeddings.optional(store, put.key, value, kept_version).await?
    {
        let (embedded, other) = computed.add_to(put, store);
        match store.commit(&Vec::from_iter([embedded].into_iter().chain(other)), new_operation()).await {
            // Only a store that keeps no sources gives computed embeddings a dimension.
            Err(StoreError::Dimension { .. } | StoreError::Embedding { .. }) => {}
            result => return result,
        }
    }
    store.commit(&[put], new_operation()).await
}

/// The store has refused the token of the enclosing run.
fn fenced(key: &str, access: &str) -> Failure {
    let what = format!(
        "{key:?} was not {access}: a later holder of this run's lock has used it, or it has changed since this run read it"
    );
    Failure::new(Exit::Lost, what).next("stop the job; a new redfence run can read the key again")
}

#[cfg(not(unix))]
fn enclosing_fence(_: &GlobalArgs, _: &str) -> Option<redfence::memory::Fence> {
    None
}
