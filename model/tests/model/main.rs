//! Integration tests of the model and of `explore`, other than the headline claims in `../claims`.
//!
//! They share one binary so that generic code is compiled and linked once. To run one module:
//! `scripts/test --test model queue::`.

mod server;
mod shortest;

mod checker;
mod cli;
mod conditions;
mod counterexamples;
mod docs;
mod drawings;
mod form;
mod graph;
mod marks;
mod proof;
mod question;
mod queue;
mod registry;
mod released;
mod scenarios;
mod semaphore;
mod serve;
mod symmetry;
mod tour;
mod trace;
mod traces;
mod walks;
