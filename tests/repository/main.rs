//! Checks of the repository itself: links in the documents, rule coverage, layering, and what Cargo's commands build.

mod builds;
mod documents;
mod imports;
mod layers;
mod rules;
