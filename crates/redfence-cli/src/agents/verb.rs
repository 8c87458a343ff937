//! Dispatches `redfence agents` to the full demo or to a subcommand.

use super::args::{AgentsArgs, Part};
use super::{demo, parts};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::Global;

pub(crate) async fn run(global: &Global, args: AgentsArgs) -> Result<Exit, Failure> {
    global.without_mode("leave --mode out: the store of the agents needs fencing tokens")?;
    match args.part {
        None => demo::run(global, args).await,
        Some(Part::Fill(args)) => parts::fill(global, args).await,
        Some(Part::Work(args)) => parts::work(global, args).await,
        Some(Part::Check(args)) => parts::check(global, args).await,
    }
}
