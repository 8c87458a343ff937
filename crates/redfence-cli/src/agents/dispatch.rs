//! Dispatches `redfence agents` to the full demo or to a subcommand.

use super::args::{AgentsArgs, AgentsCommand};
use super::{demo, subcommands};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::global::GlobalArgs;

pub(crate) async fn run(global: &GlobalArgs, args: AgentsArgs) -> Result<Exit, Failure> {
    global.reject_mode("leave --mode out: the store of the agents needs fencing tokens")?;
    match args.part {
        None => demo::run(global, args).await,
        Some(AgentsCommand::Fill(args)) => subcommands::fill(global, args).await,
        Some(AgentsCommand::Work(args)) => subcommands::work(global, args).await,
        Some(AgentsCommand::Check(args)) => subcommands::check(global, args).await,
    }
}
