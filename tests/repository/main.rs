//! Checks of the repository itself: links in the documents, rule coverage and layering.

mod documents;
mod imports;
mod long_checks;
mod rooms;
mod rules;
