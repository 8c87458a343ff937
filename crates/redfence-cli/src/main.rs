//! The `redfence` command line. It parses arguments, calls the library, prints, and returns an
//! [`exit::Exit`].
//!
//! Results go to stdout, messages and progress to stderr. The library makes all decisions about locks. The
//! servers are in `redfence-server`, the demonstrations in `redfence-demo`.
//!
//! `commands` has the small commands. `run`, `edit`, `doctor`, `serve`, `mcp`, `memory`, `overview` and `agents` have
//! modules of their own.

#[cfg(any(feature = "serve", feature = "mcp"))]
mod absent_store;
mod agents;
#[cfg(all(unix, feature = "serve"))]
mod announcement;
mod args;
mod clock;
mod commands;
mod config;
#[cfg(any(feature = "serve", feature = "mcp"))]
mod deferred_store;
mod doctor;
#[cfg(unix)]
mod edit;
#[cfg(any(feature = "serve", feature = "mcp"))]
mod embedded;
#[cfg(any(feature = "serve", feature = "mcp"))]
mod embeddings;
mod exit;
mod failure;
mod global;
#[cfg(any(feature = "serve", feature = "mcp"))]
mod history_args;
mod holder;
#[cfg(feature = "mcp")]
mod mcp;
mod memory;
mod nodes;
mod output;
#[cfg(feature = "serve")]
mod overview;
mod parse;
#[cfg(unix)]
mod private_directory;
mod redact;
mod remedy;
#[cfg(all(unix, feature = "serve"))]
mod remote_store;
#[cfg(unix)]
mod run;
#[cfg(feature = "serve")]
mod serve;
#[cfg(all(unix, feature = "serve"))]
mod shared;
mod signals;
mod stack;
mod store;
mod telemetry;
mod variables;

use redfence_demo::workload;

use args::{Cli, Command, TourArgs};
use config::Origins;
use exit::Exit;
use failure::Failure;
#[cfg(all(unix, feature = "serve"))]
use shared::enter as enter_shared;

fn main() -> Exit {
    stack::with_large_stack(run_program).unwrap_or_else(|error| fail(&Failure::new(Exit::Internal, error)))
}

fn run_program() -> Exit {
    #[cfg(unix)]
    if let Some(exit) = run::reaper::main() {
        return exit;
    }
    let (cli, origins) = match config::arguments() {
        Ok(arguments) => arguments,
        Err(failure) => return fail(&failure),
    };
    #[cfg(all(unix, feature = "serve"))]
    match &cli.command {
        Some(Command::Serve(args)) if args.shared_server.is_some() => shared::server::detach(),
        Some(Command::Attach(args)) if args.upgrade => shared::server::detach(),
        _ => {}
    }
    // Experiments lose leases on purpose, and with faults nodes fail on purpose: warnings would be
    // noise.
    let telemetry = telemetry::start(match &cli.command {
        Some(Command::Simulate(args)) if !args.fault.is_empty() => "off",
        // These commands print node errors themselves, so the log would repeat them.
        Some(
            Command::Status(_)
            | Command::List(_)
            | Command::Watch(_)
            | Command::Doctor(_)
            | Command::Ready(_),
        ) => "off",
        #[cfg(feature = "serve")]
        Some(Command::Overview(_)) => "off",
        None | Some(Command::Tour(_) | Command::Simulate(_) | Command::Agents(_)) => "error",
        Some(_) => "warn",
    });
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    // A few local clients cannot keep a second worker busy, and a request would only move between the two.
    #[cfg(all(unix, feature = "serve"))]
    if matches!(&cli.command, Some(Command::Serve(args)) if args.is_for_local_programs()) {
        builder.worker_threads(1);
    }
    let runtime = match builder.enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return fail(&Failure::new(Exit::Internal, error)),
    };
    #[cfg(unix)]
    let runs_command = matches!(cli.command, Some(Command::Run(_) | Command::Edit(_)));
    let done = runtime.block_on(dispatch(cli, &origins));
    // Commands wait for their own background work; nothing else may delay the exit.
    runtime.shutdown_background();
    telemetry.finish();
    #[cfg(unix)]
    if runs_command && matches!(done, Ok(Exit::Interrupted)) {
        // A shell leaves a loop on Ctrl-C only if its child dies by the signal.
        let _ = signal_hook::low_level::emulate_default_handler(signal_hook::consts::SIGINT);
    }
    match (done, output::write_failure()) {
        (Ok(_), Some(failure)) | (Err(failure), _) => fail(&failure),
        (Ok(exit), _) => exit,
    }
}

async fn dispatch(cli: Cli, origins: &Origins) -> Result<Exit, Failure> {
    let Cli { mut global, command } = cli;
    if let Some(name) = config::shared_name(&global, command.as_ref(), origins)? {
        enter_shared(&mut global, &name, config::shared_usage(command.as_ref())).await?;
    }
    match command {
        None => commands::tour::run(&global, TourArgs::default()).await,
        Some(Command::Tour(args)) => commands::tour::run(&global, args).await,
        Some(Command::Simulate(args)) => commands::simulate::run(&global, args).await,
        Some(Command::Acquire(args)) => commands::acquire::run(&global, args).await,
        #[cfg(unix)]
        Some(Command::Run(args)) => run::run(&global, args).await,
        #[cfg(not(unix))]
        Some(Command::Run { .. }) => Err(Failure::needs_unix("redfence run")),
        #[cfg(unix)]
        Some(Command::Edit(args)) => edit::run(&global, args).await,
        #[cfg(not(unix))]
        Some(Command::Edit { .. }) => Err(Failure::needs_unix("redfence edit")),
        Some(Command::Extend(args)) => commands::extend::run(&global, args).await,
        Some(Command::Release(args)) => commands::release::run(&global, args).await,
        Some(Command::Status(args)) => commands::status::run(&global, args).await,
        Some(Command::List(args)) => commands::list::run(&global, args).await,
        #[cfg(feature = "serve")]
        Some(Command::Overview(args)) => overview::run(&global, args).await,
        Some(Command::Watch(args)) => commands::watch::run(&global, args).await,
        Some(Command::Break(args)) => commands::break_lock::run(&global, args).await,
        Some(Command::Doctor(args)) => doctor::run(&global, args).await,
        Some(Command::Memory(args)) => memory::run(&global, args).await,
        Some(Command::Init(args)) => commands::join::init(&global, args).await,
        Some(Command::Join(args)) => commands::join::run(&global, args).await,
        Some(Command::Ready(args)) => commands::ready::run(&global, args).await,
        Some(Command::Node(args)) => commands::node::run(&global, args).await,
        #[cfg(feature = "mcp")]
        Some(Command::Mcp(args)) => mcp::run(&global, args).await,
        #[cfg(feature = "serve")]
        Some(Command::Serve(args)) => serve::run(&global, args).await,
        #[cfg(all(unix, feature = "serve"))]
        Some(Command::Attach(args)) => shared::attach::run(&global, args).await,
        Some(Command::Config) => config::show(&global, origins),
        Some(Command::Completions { shell }) => commands::manual::completions(shell),
        Some(Command::Man { command }) => commands::manual::man(command.as_deref()),
        Some(Command::Agents(args)) => agents::run(&global, args).await,
    }
}

#[cfg(not(unix))]
async fn enter_shared(_: &mut global::GlobalArgs, _: &str, _: global::SharedUsage) -> Result<(), Failure> {
    Err(Failure::needs_unix("--shared"))
}

#[cfg(all(unix, not(feature = "serve")))]
async fn enter_shared(_: &mut global::GlobalArgs, _: &str, _: global::SharedUsage) -> Result<(), Failure> {
    let what = "--shared needs a build with the cargo feature serve";
    Err(Failure::new(Exit::Configuration, what).next("pass --nodes or --backend instead"))
}

fn fail(failure: &Failure) -> Exit {
    output::note!("{}", failure.message());
    failure.exit
}
