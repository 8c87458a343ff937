//! Stores the [floors](Floors) of purged tasks, which keep a claim's identity from repeating.
//!
//! ```text
//! purged/SHARD    a line of JSON, then a hash of 8 bytes and a floor of 4 for each name
//! ```
//!
//! All queues share the shards, so the floors take a bounded space however many queues come and go.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::super::json::{FormError, FormatVersion, decode_with_payload, encode_with_payload};
use super::super::transaction::read;
use super::super::write::Write;
use super::{TaskError, TaskQueue};
use crate::memory::RESERVED;
use crate::proto::memory::claims::Floors;

const NAMES_PER_SHARD: usize = 256;

#[derive(Serialize, Deserialize)]
struct Header {
    format: FormatVersion,
    common: u32,
}

/// The shards that one request has read, with their versions.
#[derive(Default)]
pub(super) struct Shards(BTreeMap<u8, (Floors, u64)>);

pub(super) fn shard_key(shard: u8) -> String {
    format!("{RESERVED}purged/{shard:02x}")
}

impl Shards {
    /// The floors of the task's shard, and the task's hash.
    pub(super) async fn of(
        &mut self,
        queue: &TaskQueue,
        task: &str,
    ) -> Result<(&mut Floors, u64), TaskError> {
        // Never change this: stores remember the hashes.
        let (hash, rest) = Uuid::new_v5(&Uuid::nil(), queue.record_key(task).as_bytes()).as_u64_pair();
        let shard = rest as u8;
        let (floors, _) = match self.0.entry(shard) {
            Entry::Occupied(known) => known.into_mut(),
            Entry::Vacant(unknown) => {
                let (value, version) = read(&queue.memory, &shard_key(shard)).await?;
                unknown.insert((value.as_deref().map(decode).transpose()?.unwrap_or_default(), version))
            }
        };
        Ok((floors, hash))
    }

    /// Records the latest claim and the version of a task that is about to be purged.
    pub(super) async fn raise(
        &mut self,
        queue: &TaskQueue,
        task: &str,
        latest: u32,
        version: u64,
    ) -> Result<(), TaskError> {
        let (floors, hash) = self.of(queue, task).await?;
        floors.raise(hash, latest, version, NAMES_PER_SHARD);
        Ok(())
    }

    /// Conditions that the shards are still as they were read.
    pub(super) fn checks(&self) -> impl Iterator<Item = Write> {
        self.0.iter().map(|(shard, (_, version))| Write::check(shard_key(*shard), *version))
    }

    pub(super) fn writes(&self) -> Result<Vec<Write>, FormError> {
        let write = |(shard, (floors, version)): (&u8, &(Floors, u64))| {
            Ok(Write::set(shard_key(*shard), encode(floors)?).expecting(*version))
        };
        self.0.iter().map(write).collect()
    }
}

fn encode(floors: &Floors) -> Result<Vec<u8>, FormError> {
    let named =
        floors.named().flat_map(|(hash, floor)| hash.to_be_bytes().into_iter().chain(floor.to_be_bytes()));
    encode_with_payload(
        &Header { format: FormatVersion, common: floors.common() },
        &named.collect::<Vec<_>>(),
    )
}

fn decode(value: &[u8]) -> Result<Floors, FormError> {
    let (header, named): (Header, _) = decode_with_payload(value)?;
    let (entries, []) = named.as_chunks::<12>() else {
        return Err(FormError::new("the floors of purged tasks are truncated"));
    };
    let entry =
        |&[hash @ .., a, b, c, d]: &[u8; 12]| (u64::from_be_bytes(hash), u32::from_be_bytes([a, b, c, d]));
    Ok(Floors::new(header.common, entries.iter().map(entry)))
}
