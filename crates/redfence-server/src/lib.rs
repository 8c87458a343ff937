#![doc = include_str!("../README.md")]

#[cfg(feature = "mcp")]
pub mod mcp;
#[cfg(feature = "serve")]
#[doc(hidden)]
pub mod overview;
#[cfg(feature = "serve")]
pub mod serve;
#[cfg(any(feature = "serve", feature = "mcp"))]
#[cfg_attr(
    not(all(feature = "serve", feature = "mcp")),
    allow(dead_code, reason = "each protocol uses a part")
)]
mod service;

#[cfg(any(feature = "serve", feature = "mcp"))]
pub use service::embedder::{Embedder, EmbedderError};
#[cfg(any(feature = "serve", feature = "mcp"))]
#[doc(hidden)]
pub use service::{
    embedder::{Delegate, EmbedFuture, Embedded},
    embeddings::{Computed, Embeddings},
};
