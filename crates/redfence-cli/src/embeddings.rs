//! The embeddings service of `redfence serve` and `redfence mcp`.

use clap::{Args, value_parser};
use redfence::memory::Store;
use redfence_server::Embedder;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;
use crate::output::note;
#[cfg(all(unix, feature = "serve"))]
use crate::remote_store;

#[derive(Debug, Args)]
pub(crate) struct EmbeddingsArgs {
    /// An OpenAI-compatible API, such as `http://localhost:11434/v1`, that receives every search query and
    /// every text that is written. REDFENCE_EMBEDDINGS_KEY holds its API key.
    #[arg(long, value_name = "URL", requires = "embeddings_model", hide_short_help = true)]
    embeddings_url: Option<String>,
    /// The embedding model. After a change, the embeddings of the former one are computed again.
    #[arg(long, value_name = "NAME", requires = "embeddings_url", hide_short_help = true)]
    embeddings_model: Option<String>,
    /// Send only the values whose keys start with this. May be repeated.
    #[arg(long, value_name = "TEXT", requires = "embeddings_url", hide_short_help = true)]
    embeddings_prefix: Vec<String>,
    /// Split a text into pieces of this size, because a service can cut a longer one silently [default: 512].
    #[arg(long, value_name = "BYTES", requires = "embeddings_url", value_parser = value_parser!(u32).range(128..=131_072), hide_short_help = true)]
    embeddings_piece_bytes: Option<u32>,
}

fn api_key() -> Option<String> {
    std::env::var("REDFENCE_EMBEDDINGS_KEY").ok()
}

impl EmbeddingsArgs {
    /// Like [`embedder`](Self::embedder). With `--shared`, a service that one client configures is used for
    /// all.
    pub(crate) async fn shared_embedder(
        &self,
        global: &GlobalArgs,
        store: &dyn Store,
    ) -> Result<Option<Embedder>, Failure> {
        let own = self.embedder(store)?;
        if let Some(disclosure) = own.as_ref().and_then(Embedder::disclosure) {
            note!("{disclosure}");
        }
        Ok(match (&global.store_server, self.embeddings_url.clone().zip(self.embeddings_model.clone())) {
            #[cfg(all(unix, feature = "serve"))]
            (Some(server), Some((url, model))) => {
                let prefixes = self.embeddings_prefix.clone();
                let piece_bytes = self.embeddings_piece_bytes;
                let service =
                    remote_store::EmbeddingsService { url, model, key: api_key(), prefixes, piece_bytes };
                remote_store::register(server, service).await;
                own.map(Embedder::without_repair)
            }
            #[cfg(all(unix, feature = "serve"))]
            (Some(server), None) => Some(remote_store::embedder(server)),
            _ => own,
        })
    }

    pub(crate) fn embedder(&self, store: &dyn Store) -> Result<Option<Embedder>, Failure> {
        let (Some(url), Some(model)) = (&self.embeddings_url, &self.embeddings_model) else {
            return Ok(None);
        };
        if !store.capabilities().vector_search {
            let failure =
                Failure::new(Exit::Configuration, format!("{} cannot search by embedding", store.name()));
            return Err(failure.next(format!(
                "omit --embeddings-url, or use SQLite or PostgreSQL with pgvector as --store; {}",
                crate::remedy::MOVE_DATA
            )));
        }
        let mut embedder = Embedder::new(url, model, api_key().as_deref()).map_err(|error| {
            Failure::new(Exit::Configuration, error)
                .next("check --embeddings-url and REDFENCE_EMBEDDINGS_KEY")
        })?;
        if let Some(bytes) = self.embeddings_piece_bytes {
            embedder = embedder.piece_bytes(bytes as usize);
        }
        Ok(Some(embedder.prefixes(self.embeddings_prefix.clone())))
    }
}
