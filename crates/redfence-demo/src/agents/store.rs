//! The document store of a run: tasks, documents, and a list of documents for each topic.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::corpus::{Corpus, Document};
use super::error::AgentsError;
use super::report::{Documents, Hit, StoreSummary};
use redfence::memory::recipes::TaskQueue;
use redfence::memory::{Change, Edit, Fence, Read, SharedMemory, SqliteStore, Store, Strategy, Written};

const TASKS: &str = "tasks";
const DOCUMENTS: &str = "documents/";
const TOPICS: &str = "topics/";
const MANIFEST: &str = "manifest";

/// How many keys one request returns.
const PAGE_SIZE: usize = 1_000;

/// How many documents the search returns.
const MAX_HITS: usize = 5;

/// The store of one run. Clones share its data.
#[derive(Clone, Debug)]
pub struct DocumentStore {
    store: SqliteStore,
    memory: SharedMemory,
    queue: TaskQueue,
}

/// What must be in the store at the end.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Manifest {
    /// The topic of each document, by key.
    documents: BTreeMap<String, String>,
    query: Vec<f32>,
}

/// The value of a document; its embedding is stored beside it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct StoredDocument {
    text: String,
    by: String,
}

impl DocumentStore {
    /// Opens this file, and creates it if needed.
    ///
    /// # Errors
    /// [`AgentsError::Memory`].
    pub async fn open(path: impl Into<PathBuf>) -> Result<Self, AgentsError> {
        let store = SqliteStore::open(path).await?;
        let memory = SharedMemory::shared(Arc::new(store.clone()));
        let queue = TaskQueue::new(memory.clone(), TASKS);
        Ok(Self { store, memory, queue })
    }

    /// Adds a task for each document. Returns whether the store was new. Repeating a call that was
    /// cut off completes it.
    ///
    /// # Errors
    /// [`AgentsError::AlreadyThere`] if the store holds other documents.
    pub async fn fill(&self, corpus: &Corpus) -> Result<bool, AgentsError> {
        let pairs = corpus.documents().iter().map(|document| (document.key.clone(), document.topic.clone()));
        let manifest = Manifest { documents: pairs.collect(), query: corpus.query().to_vec() };
        let value = serde_json::to_vec(&manifest)?;
        let fresh = match self.store.write(MANIFEST, Change::set(&value).expecting(0)).await? {
            Written::Applied { .. } => true,
            Written::Conflict { value: existing, .. } if existing == value => false,
            _ => return Err(AgentsError::AlreadyThere),
        };
        for document in corpus.documents() {
            self.queue.add(&document.key, &serde_json::to_vec(document)?).await?;
        }
        Ok(fresh)
    }

    /// Checks that the store was filled.
    ///
    /// # Errors
    /// [`AgentsError::NotFilled`].
    pub async fn require_filled(&self) -> Result<(), AgentsError> {
        self.manifest().await.map(drop)
    }

    /// Counts tasks and documents, and searches.
    ///
    /// # Errors
    /// [`AgentsError::NotFilled`].
    pub async fn check(&self) -> Result<StoreSummary, AgentsError> {
        let manifest = self.manifest().await?;
        let versions = self.versions().await?;
        let listed = self.topics_by_document().await?;
        let mut documents =
            Documents { expected: manifest.documents.len() as u64, present: 0, lost: 0, duplicated: 0 };
        for (key, topic) in &manifest.documents {
            let version = versions.get(key).copied().unwrap_or(0);
            let times = listed.get(key).map_or(0, |topics| topics.iter().filter(|it| *it == topic).count());
            documents.present += u64::from(version > 0);
            documents.lost += u64::from(version == 0 || times == 0);
            documents.duplicated += u64::from(version > 1 || times > 1);
        }
        let open_tasks = self.queue.open_tasks().await? as u64;
        Ok(StoreSummary { documents, open_tasks, search: self.search(&manifest.query).await? })
    }

    pub(super) fn queue(&self) -> &TaskQueue {
        &self.queue
    }

    /// Reads a document under a token, which the store records.
    pub(super) async fn read(&self, key: &str, fence: &Fence) -> Result<Read<Vec<u8>>, AgentsError> {
        Ok(self.store.read(&document_key(key), Some(fence)).await?)
    }

    /// Writes text and embedding atomically, under the token and only if the document still has
    /// this version.
    pub(super) async fn write(
        &self,
        document: &Document,
        by: &str,
        fence: &Fence,
        version: u64,
    ) -> Result<Written<Vec<u8>>, AgentsError> {
        let value = serde_json::to_vec(&StoredDocument { text: document.text.clone(), by: by.to_owned() })?;
        let key = document_key(&document.key);
        let vector = document.vector();
        // All attempts share one operation ID, so a write whose reply was lost takes effect once.
        let change = Change::set(&value).under(fence).expecting(version);
        let mut attempts_left = 8;
        loop {
            match self.store.write_document(&key, change, Some(&vector)).await {
                Err(error) if error.is_retryable() && attempts_left > 0 => attempts_left -= 1,
                result => return Ok(result?),
            }
        }
    }

    /// Adds a document to its topic's list with an optimistic update. `work` runs between the read and the
    /// write. Returns the number of conflicts.
    pub(super) async fn add_to_topic<F: Future<Output = ()>>(
        &self,
        document: &Document,
        mut work: impl FnMut() -> F,
    ) -> Result<u32, AgentsError> {
        let topic = topic_key(&document.topic);
        let updated = self.memory.update(&topic, Strategy::Optimistic, |value| {
            let working = work();
            let key = document.key.clone();
            async move {
                let mut keys = parsed_list(value)?;
                if keys.contains(&key) {
                    return Ok(Edit::Keep);
                }
                working.await;
                keys.push(key);
                Ok(Edit::Set(serde_json::to_vec(&keys)?))
            }
        });
        let updated =
            updated.await.map_err(|error: redfence::memory::UpdateError<serde_json::Error>| error)?;
        Ok(updated.conflicts)
    }

    async fn manifest(&self) -> Result<Manifest, AgentsError> {
        let value = self.memory.get(MANIFEST).await?.ok_or(AgentsError::NotFilled)?;
        Ok(serde_json::from_slice(&value)?)
    }

    /// The version of each document: how often it was written.
    async fn versions(&self) -> Result<BTreeMap<String, u64>, AgentsError> {
        let mut versions = BTreeMap::new();
        for key in self.keys(DOCUMENTS).await? {
            if let Read::Value { version, .. } = self.store.read(&key, None).await? {
                versions.insert(without_prefix(&key, DOCUMENTS), version);
            }
        }
        Ok(versions)
    }

    /// For each document the topics that list it, with repetitions.
    async fn topics_by_document(&self) -> Result<BTreeMap<String, Vec<String>>, AgentsError> {
        let mut listed = BTreeMap::<_, Vec<_>>::new();
        for topic in self.keys(TOPICS).await? {
            for key in parsed_list(self.memory.get(&topic).await?)? {
                listed.entry(key).or_default().push(without_prefix(&topic, TOPICS));
            }
        }
        Ok(listed)
    }

    async fn keys(&self, prefix: &str) -> Result<Vec<String>, AgentsError> {
        let mut all = Vec::new();
        loop {
            let page = self.store.keys(prefix, all.last().map(String::as_str), PAGE_SIZE).await?;
            if page.is_empty() {
                return Ok(all);
            }
            all.extend(page);
        }
    }

    async fn search(&self, query: &[f32]) -> Result<Vec<Hit>, AgentsError> {
        let near = self.store.nearest(query, MAX_HITS).await?;
        let hit = |neighbour: redfence::memory::Neighbour| {
            let stored: StoredDocument = serde_json::from_slice(&neighbour.value)?;
            let key = without_prefix(&neighbour.key, DOCUMENTS);
            Ok(Hit { key, distance: neighbour.distance, text: stored.text })
        };
        near.into_iter().map(hit).collect()
    }
}

fn document_key(key: &str) -> String {
    format!("{DOCUMENTS}{key}")
}

fn topic_key(topic: &str) -> String {
    format!("{TOPICS}{topic}")
}

fn without_prefix(key: &str, prefix: &str) -> String {
    key.trim_prefix(prefix).to_owned()
}

fn parsed_list(value: Option<Vec<u8>>) -> Result<Vec<String>, serde_json::Error> {
    value.map_or(Ok(Vec::new()), |value| serde_json::from_slice(&value))
}
