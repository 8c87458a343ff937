//! Checks a whole dump, and then writes it.

use std::hash::{DefaultHasher, Hasher};
use std::io::{self, BufRead, Seek, SeekFrom};

use super::error::DumpError;
use super::reader::Reader;
use super::record::DecodedRecord;
use super::unfinished::{UnfinishedImport, digest, unfinished_imports};
use crate::memory::builtin::batch::ValidatedPut;
use crate::memory::store::fault::ErrorClass;
use crate::memory::{Committed, Put, RESERVED, Store, StoreError, new_operation};

/// The largest dump that is written in one transaction by default. It is within the embedded node's limit on
/// the size of a commit.
const MAX_ATOMIC_SIZE: Size = Size { records: 5000, bytes: 8 << 20 };

/// A batch ends when it reaches either limit. Redis serves no other client while it writes one.
const BATCH_SIZE: Size = Size { records: 500, bytes: 2 << 20 };

/// The number of key hashes that the search for duplicates holds at once: 16 MiB.
const MAX_HASHES: usize = if cfg!(test) { 64 } else { 2 << 20 };

/// A dump that has been checked, and can be written to a store.
///
/// The input is JSON lines or one JSON array. It is read at least twice and never held in memory. A dump of
/// up to 5,000 records and 8 MiB is written in one transaction, and a larger one in batches. Until the last
/// batch, the store lists it among its [`unfinished_imports`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")] async fn main() -> Result<(), redfence::memory::dump::DumpError> {
/// use redfence::memory::{InProcessStore, dump::Import};
///
/// let file = std::io::Cursor::new(r#"{"key": "notes/1", "text": "cold"}"#);
/// let import = Import::check(file, |_records| {})?;
/// assert_eq!(import.write(&InProcessStore::default(), |_records| {}).await?, 1);
/// # Ok(()) }
/// ```
#[derive(Debug)]
#[must_use = "an import does nothing until it is written"]
pub struct Import<R> {
    input: R,
    start: u64,
    summary: DumpSummary,
    atomic: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Size {
    records: u64,
    bytes: u64,
}

impl Size {
    fn add(&mut self, item: &DecodedRecord) {
        self.records += 1;
        self.bytes += item.bytes() as u64;
    }
}

/// Collected while the dump is validated.
#[derive(Debug, Default)]
struct DumpSummary {
    size: Size,
    digest: u128,
    has_tasks: bool,
    /// Whether any key is not larger than the one before it. Otherwise all are distinct.
    unordered: bool,
    first_embedded: Option<DecodedRecord>,
}

impl<R: BufRead + Seek + Send> Import<R> {
    /// Reads all of `input` from its current position, and validates every record. This blocks.
    /// `progress` receives the number of records validated so far.
    ///
    /// # Errors
    /// [`DumpError::Record`] for an invalid record, a repeated key or a truncated export;
    /// [`DumpError::Io`].
    pub fn check(mut input: R, mut progress: impl FnMut(u64)) -> Result<Self, DumpError> {
        let start = input.stream_position()?;
        let mut summary = DumpSummary::default();
        let mut hashes = Vec::new();
        let mut dimension = None;
        let mut reader = Reader::new(&mut input)?;
        let mut previous = String::new();
        let tasks = format!("{RESERVED}tasks/");
        while let Some(item) = reader.next()? {
            ValidatedPut::new(&item.put(), &mut dimension)
                .map_err(|error| DumpError::Record { line: item.line, problem: error.to_string() })?;
            summary.size.add(&item);
            summary.digest = summary.digest.wrapping_add(digest(&item.key));
            summary.has_tasks |= item.key.starts_with(&tasks);
            summary.unordered |= item.key <= previous;
            previous.clone_from(&item.key);
            if hashes.len() < MAX_HASHES {
                hashes.push(hash(&item.key));
            }
            if summary.first_embedded.is_none() && item.has_supplied_embeddings() {
                summary.first_embedded = Some(item);
            }
            progress(summary.size.records);
        }
        let atomic =
            summary.size.records <= MAX_ATOMIC_SIZE.records && summary.size.bytes <= MAX_ATOMIC_SIZE.bytes;
        let mut import = Self { input, start, summary, atomic };
        if import.summary.unordered {
            import.check_distinct(hashes)?;
        }
        Ok(import)
    }

    /// Whether the dump will be written in one transaction.
    pub const fn is_atomic(&self) -> bool {
        self.atomic
    }

    /// Whether the dump has records of [task queues](crate::memory::recipes::TaskQueue).
    pub const fn has_tasks(&self) -> bool {
        self.summary.has_tasks
    }

    /// Writes a dump of any size in one transaction. It is then held in memory, and limited to 300 MiB
    /// on PostgreSQL and 900 MiB on Redis, which it blocks until all of it is written.
    pub fn atomically(self) -> Self {
        Self { atomic: true, ..self }
    }

    /// Writes the records and returns their number. Existing values with the same keys are replaced.
    /// `progress` receives the number of records written so far.
    ///
    /// # Errors
    /// After [`DumpError::Interrupted`], a part of the dump may have been written; import it again.
    /// After any other error, the store has either all records or none.
    pub async fn write(
        mut self,
        store: &dyn Store,
        mut progress: impl FnMut(u64) + Send,
    ) -> Result<u64, DumpError> {
        let mut written = 0;
        let mut count = |records| {
            written += records;
            progress(written);
        };
        let Err(error) = self.write_batches(store, &mut count).await else { return Ok(written) };
        let unknown = matches!(error, DumpError::Store(StoreError::Unknown { .. }));
        if self.atomic || (written == 0 && !unknown) {
            return Err(error);
        }
        let source = match error {
            DumpError::Record { line, problem } => {
                io::Error::other(format!("line {line} was valid when it was checked: {problem}")).into()
            }
            error => error,
        };
        Err(DumpError::Interrupted { written, records: self.summary.size.records, source: Box::new(source) })
    }

    async fn write_batches(
        &mut self,
        store: &dyn Store,
        written: &mut (dyn FnMut(u64) + Send),
    ) -> Result<(), DumpError> {
        let atomic = self.atomic;
        let records = self.summary.size.records;
        let marker = UnfinishedImport::new(records, self.summary.digest);
        let mut is_marked = unfinished_imports(store).await?.contains(&marker);
        // A record with embeddings goes into the first batch, so that a dimension mismatch with the store is
        // detected before anything is written.
        let mut batch = Vec::from_iter(self.summary.first_embedded.take());
        let hoisted_key = batch.first().map(|item| item.key.clone());
        let mut reader = self.reread()?;
        let mut size = Size::default();
        let mut read = 0;
        while let Some(item) = reader.next()? {
            read += 1;
            if hoisted_key.as_ref() == Some(&item.key) {
                continue;
            }
            size.add(&item);
            batch.push(item);
            if !atomic && (size.records >= BATCH_SIZE.records || size.bytes >= BATCH_SIZE.bytes) {
                written(commit(store, std::mem::take(&mut batch), Some(Put::set(&marker.key, b"{}"))).await?);
                size = Size::default();
                is_marked = true;
            }
        }
        if read != records {
            let problem = format!("the dump had {records} records when it was checked, and now has {read}");
            return Err(io::Error::other(problem).into());
        }
        written(commit(store, batch, is_marked.then(|| Put::forget(&marker.key))).await?);
        Ok(())
    }

    fn reread(&mut self) -> Result<Reader<&mut R>, DumpError> {
        self.input.seek(SeekFrom::Start(self.start))?;
        Reader::new(&mut self.input)
    }

    /// Fails if a key occurs twice. `hashes` holds the hashes of the first keys. If the dump has more keys,
    /// the hash space is partitioned, and the input is read once for each partition.
    fn check_distinct(&mut self, mut hashes: Vec<u64>) -> Result<(), DumpError> {
        let records = self.summary.size.records;
        if hashes.len() as u64 == records {
            return self.check_hashes(&mut hashes);
        }
        // A partition holds half of `MAX_HASHES` on average, so only repeated keys can fill it.
        let partitions = records.div_ceil(MAX_HASHES as u64 / 2);
        for partition in 0..partitions {
            hashes.clear();
            let mut reader = self.reread()?;
            while hashes.len() < MAX_HASHES
                && let Some(item) = reader.next()?
            {
                hashes.extend(Some(hash(&item.key)).filter(|hash| hash % partitions == partition));
            }
            self.check_hashes(&mut hashes)?;
        }
        Ok(())
    }

    /// Fails if two equal hashes belong to the same key, and are not merely a collision.
    fn check_hashes(&mut self, hashes: &mut [u64]) -> Result<(), DumpError> {
        hashes.sort_unstable();
        for pair in hashes.windows(2).filter(|pair| pair[0] == pair[1]) {
            let mut reader = self.reread()?;
            let mut seen = Vec::new();
            while let Some(DecodedRecord { key, line, .. }) = reader.next()? {
                if let Some((_, first)) = seen.iter().find(|(earlier, _)| *earlier == key) {
                    let problem = format!("key {key:?} is already on line {first}");
                    return Err(DumpError::Record { line, problem });
                }
                if hash(&key) == pair[0] {
                    seen.push((key, line));
                }
            }
        }
        Ok(())
    }
}

fn hash(key: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(key.as_bytes());
    hasher.finish()
}

async fn commit(
    store: &dyn Store,
    items: Vec<DecodedRecord>,
    marker: Option<Put<'_>>,
) -> Result<u64, DumpError> {
    let puts: Vec<_> = items.iter().map(DecodedRecord::put).chain(marker).collect();
    match store.commit(&puts, new_operation()).await {
        Ok(Committed::Applied { .. }) => Ok(items.len() as u64),
        Ok(_) => Err(ErrorClass::Permanent
            .into_store_error(store.name(), "an unconditional commit was rejected")
            .into()),
        Err(error @ StoreError::Dimension { .. }) => {
            let line = items.iter().find(|item| item.has_supplied_embeddings()).map_or(1, |item| item.line);
            Err(DumpError::Record { line, problem: error.to_string() })
        }
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_key_is_found_among_more_keys_than_fit_in_memory() {
        let records = 4 * MAX_HASHES;
        let line = |number| format!("{{\"key\":\"{number}\",\"value\":1}}\n");
        let distinct: String = (1..=records).map(line).collect();
        assert!(Import::check(io::Cursor::new(&distinct), drop).is_ok());
        for repeated in (1..=records).step_by(17) {
            let error = Import::check(io::Cursor::new(distinct.clone() + &line(repeated)), drop).unwrap_err();
            let expected = format!("line {}: key \"{repeated}\" is already on line {repeated};", records + 1);
            assert!(error.to_string().starts_with(&expected), "{error}");
        }
    }
}
