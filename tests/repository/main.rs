//! Checks of the repository itself: links in the documents, rule coverage and layering.

mod documents;
mod imports;
mod layers;
mod rules;
