//! `redfence agents`: arguments, output and exit codes for [`redfence_demo::agents`].
//!
//! `demo` is the full run, and `subcommands` has its single steps: `fill`, `work` and `check`.

pub(crate) mod args;
mod demo;
mod dispatch;
mod failure;
mod print;
mod shutdown;
mod subcommands;

pub(crate) use dispatch::run;
