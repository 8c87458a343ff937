//! `redfence agents`: arguments, output and exit codes for [`redfence_demo::agents`].
//!
//! `demo` is the full run, and `subcommands` has its single steps: `fill`, `work` and `check`.

pub(crate) mod args;
mod demo;
mod failure;
mod parts;
mod print;
mod stopping;
mod verb;

pub(crate) use verb::run;
