//! `explore`: checks the scenarios, and shows their counterexamples.

mod check;
mod file;
mod json;
mod lessons;
mod lookup;
mod one_file;
mod output;
mod progress;
mod question;
mod semaphore;
mod serve;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use redfence_model::checker::registry::{self, Entry, Finding, Run};
use redfence_model::checker::{Control, now};
use redfence_model::explorer::{draw, report, trace};
use redfence_model::world;
use redfence_model::world::scenario::Size;

use lookup::{find_scenario, select_property};
use output::{USAGE_ERROR, print_json, print_line, report_error};

/// Model-check the lock protocol, and show Redlock's failures as counterexample traces.
///
/// Without a command, serves the explorer. It opens on the first lesson, which shows a failure beside its
/// repair, step by step. The verdicts of the scenarios are at /scenarios.
///
/// At /states you choose each step, and see how many more lead to a violation. That search stops at about 250,000
/// states, and then marks a step as "search cut short", or as "within" if a shorter way may exist. The page decides a
/// question of up to two million states by itself, for at most 30 s; check a larger one at /run first.
#[derive(Parser)]
#[command(name = "explore", version, args_conflicts_with_subcommands = true)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    serve: Serve,
}

#[derive(clap::Args, Clone)]
struct Serve {
    /// Port to listen on at 127.0.0.1; 0 chooses a free one.
    #[arg(long, default_value_t = 3000)]
    port: u16,
    /// Show these traces too, on the pages /file/1 and so on: of the model, of a simulation or of a
    /// live run.
    #[arg(long = "trace", value_name = "FILE", num_args = 1..)]
    traces: Vec<PathBuf>,
}

#[derive(Subcommand)]
enum Command {
    /// Serve the lessons, the scenarios and their traces to a browser; runs when no command is given.
    Serve(Serve),
    /// Serve the one-file model in stateright's own Explorer.
    Stateright(one_file::Explorer),
    /// Write the lessons as HTML files that need no server.
    ///
    /// Writes DIR/NAME.html for each lesson, and the first lesson also as DIR/index.html. Nothing is
    /// searched.
    Lessons(lessons::Lessons),
    /// List the scenarios of every model, with what each shows.
    List {
        /// Print one JSON document.
        #[arg(long)]
        json: bool,
    },
    /// Print what a scenario shows, what it assumes and its expected verdicts, without searching.
    ///
    /// The output is Markdown. Without a name, it is the page of all scenarios in the manual's site.
    Describe {
        /// Name of the scenario.
        scenario: Option<String>,
    },
    /// Ask your own question, or search scenarios and compare the results with the expected verdicts.
    ///
    /// For example, does a pause lose an update if the store ignores tokens?
    ///
    ///   explore check --nodes 3 --clients 2 --ttl 3 --fault pause --fence none
    ///
    /// A question begins with a few random runs. A depth-first search follows, on the
    /// reduced model where that applies. Ctrl-C stops it, and prints what it has found.
    /// Mutual exclusion, token order and lost updates each get one of these answers:
    ///
    ///   holds within these bounds  Every state was visited.
    ///   violated in N steps        No shorter run violates the property.
    ///   violated within N steps    The model is too large to rule out a shorter run.
    ///   unknown                    The search was cut short, and random runs found
    ///                              no violation.
    ///
    /// An unknown property names the theorems of model/proof/README.md that cover it, if
    /// the question meets their assumptions. That changes neither verdict nor exit code.
    ///
    /// A warning follows if a chosen fault never happened, if no lock was granted after
    /// it, or if an unfenced store is safe only because a write takes no time.
    ///
    /// The exit code is 3 if a question has a violation. Otherwise it is 1 if a property
    /// is left unknown, or differs from its expected verdict. A recorded scenario has no
    /// limit on time, and exits with 0 if it has its verdicts, violations included.
    ///
    /// A question has a name, such as `custom~protocol=classic~pause=1`, which
    /// `explore trace` and the explorer's addresses accept. A development build
    /// optimizes only the sizes 3/2, 5/2 and 5/3 (nodes/clients); for others, use
    /// `cargo run --release`.
    #[command(verbatim_doc_comment)]
    Check(Box<check::Check>),
    /// Print the shortest trace to a violation of a property, or to an instance of it.
    ///
    /// If that search would need more than 2 GiB, a shorter trace may exist, and the output says so.
    Trace {
        /// Name of the scenario, or of a question such as `custom~fence=none~pause=1`.
        scenario: String,
        /// Name of the property; by default, the first that is expected to be violated, or else reached.
        property: Option<String>,
        /// Print one JSON document, as described in model/trace/README.md.
        #[arg(long)]
        json: bool,
        /// Draw the trace into this SVG file.
        #[arg(long)]
        svg: Option<PathBuf>,
    },
    /// Print a trace from a file, or draw it: of the model, of a simulation or of a live run.
    Draw {
        /// A redfence.trace/1 document, as described in model/trace/README.md.
        file: PathBuf,
        /// Draw the trace into this SVG file.
        #[arg(long)]
        svg: Option<PathBuf>,
    },
    /// Search two designs of a semaphore, and print the counterexample to counting on a majority.
    Semaphore,
    /// Search everything and rewrite the manual's tour and its table of the debate.
    Report {
        /// Directory of the manual.
        #[arg(long, default_value = "docs")]
        docs: PathBuf,
        /// Only check that the manual is up to date, without searching.
        #[arg(long)]
        check: bool,
        /// Write the pages without searching; `check --all --models` verifies the verdicts that they cite.
        #[arg(long, conflicts_with = "check")]
        unsearched: bool,
    },
}

fn main() -> ExitCode {
    let control = Control::default();
    let stop = control.stop.clone();
    if let Err(error) = ctrlc::set_handler(move || stop.store(true, std::sync::atomic::Ordering::Relaxed)) {
        eprintln!("explore: Ctrl-C will end it at once: {error}");
    }
    let args = Args::parse();
    match args.command.unwrap_or(Command::Serve(args.serve)) {
        Command::Serve(serve) => serve_page(serve, &control),
        Command::Stateright(explorer) => explorer.serve(&control.stop),
        Command::Lessons(lessons) => lessons.write(),
        Command::List { json } => list(json),
        Command::Describe { scenario } => describe(scenario.as_deref()),
        Command::Check(check) => check.run(&control),
        Command::Trace { scenario, property, json, svg } => {
            print_trace(&scenario, property.as_deref(), json, svg.as_deref(), &control)
        }
        Command::Draw { file, svg } => draw_file(&file, svg.as_deref()),
        Command::Semaphore => semaphore::print(),
        Command::Report { docs, check, unsearched } => report(&docs, check, unsearched, &control),
    }
}

fn list(json: bool) -> ExitCode {
    let all = registry::everything();
    if json {
        return print_json(&json::list(&all));
    }
    let width = all.iter().map(|scenario| scenario.name.len()).max().unwrap_or(0);
    for scenario in &all {
        let size = match scenario.size {
            Size::Quick => "",
            Size::Full => " (long)",
        };
        print_line(&format!("{:width$}  {}{size}", scenario.name, scenario.shows));
    }
    ExitCode::SUCCESS
}

fn describe(name: Option<&str>) -> ExitCode {
    let Some(name) = name else {
        print_line(report::scenario_page().trim_end());
        return ExitCode::SUCCESS;
    };
    if world::question::is_question(name) {
        eprintln!("explore: a question has no expected verdicts; `explore check {name}` answers it");
        return ExitCode::from(USAGE_ERROR);
    }
    match find_scenario(name) {
        Ok(entry) => {
            print_line(report::description(&entry).trim_end());
            ExitCode::SUCCESS
        }
        Err(code) => code,
    }
}

fn print_trace(
    name: &str,
    property: Option<&str>,
    json: bool,
    svg: Option<&Path>,
    control: &Control,
) -> ExitCode {
    let is_question = world::question::is_question(name);
    let deadline = is_question.then(|| now() + world::question::DEFAULT_TIME);
    let control = &Control { deadline, ..control.clone() };
    let traced = if property.is_none() && is_question {
        first_violation(name, control)
    } else {
        search_trace(name, property, svg.is_some(), control)
    };
    let (entry, target, run) = match traced {
        Ok(traced) => traced,
        Err(code) => return code,
    };
    let trace = match entry.record(&run.path) {
        Ok(trace) => trace,
        Err(error) => return report_error(&error),
    };
    if let Some(file) = svg
        && let Err(code) = draw_into(file, &trace)
    {
        return code;
    }
    if json {
        if !run.is_shortest {
            eprintln!("explore: a shorter trace may exist");
        }
        return print_json(&trace);
    }
    let story = if run.is_shortest { report::story } else { report::longer_story };
    print_line(story(&trace, target).trim_end());
    ExitCode::SUCCESS
}

/// The run to a property. If there is none, prints that in place of a trace.
fn search_trace(
    name: &str,
    property: Option<&str>,
    needs_diagram: bool,
    control: &Control,
) -> Result<(Entry, Finding, Run), ExitCode> {
    let entry = find_scenario(name)?;
    let target = select_property(&entry, property)?;
    if needs_diagram && entry.scenario().is_none() {
        eprintln!(
            "explore: {name} belongs to the model `{}`, which has no diagram; omit --svg",
            entry.model.name
        );
        return Err(ExitCode::from(USAGE_ERROR));
    }
    match entry.run_to(target.property, control) {
        Ok(Some(run)) => Ok((entry, target, run)),
        Ok(None) => {
            let looked_for = report::looked_for(target.property, target.kind);
            print_line(&format!("{name}: no state {looked_for}: there is no trace"));
            Err(ExitCode::SUCCESS)
        }
        Err(error) => Err(report_error(&error)),
    }
}

/// The run to the first invariant that a question violates. If there is none, prints the answer in place of a trace.
fn first_violation(name: &str, control: &Control) -> Result<(Entry, Finding, Run), ExitCode> {
    let entry = find_scenario(name)?;
    let scenario = entry.scenario().expect("a question belongs to the main model");
    let answer = world::question::answer(scenario, check::default_threads(), control);
    for (finding, _) in answer.invariants() {
        if let Some(run) = answer.run(finding) {
            return Ok((entry, *finding, run.clone()));
        }
    }
    print_line(&question::text(&answer));
    Err(if answer.is_decided() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn draw_into(file: &Path, trace: &trace::Trace) -> Result<(), ExitCode> {
    std::fs::write(file, draw::svg(trace, draw::Options::default())).map_err(|error| {
        eprintln!("explore: {}: {error}", file.display());
        ExitCode::FAILURE
    })
}

fn from_file(file: &Path) -> Result<trace::Trace, ExitCode> {
    file::read(file).map_err(|reason| {
        eprintln!("explore: {reason}");
        ExitCode::from(USAGE_ERROR)
    })
}

fn draw_file(file: &Path, svg: Option<&Path>) -> ExitCode {
    let drawn = from_file(file).and_then(|trace| match svg {
        Some(svg) => draw_into(svg, &trace),
        None => {
            print_line(report::told(&trace).trim_end());
            Ok(())
        }
    });
    drawn.map_or_else(|code| code, |()| ExitCode::SUCCESS)
}

fn serve_page(serve: Serve, control: &Control) -> ExitCode {
    let read = |path: &PathBuf| {
        let name = path.display().to_string();
        from_file(path).map(|trace| file::TraceFile { name, trace })
    };
    match serve.traces.iter().map(read).collect() {
        Ok(files) => serve::serve(serve.port, files, &control.stop),
        Err(code) => code,
    }
}

fn report(docs: &Path, check: bool, unsearched: bool, control: &Control) -> ExitCode {
    let result = if check {
        report::stale(docs)
    } else if unsearched {
        report::rewrite(docs)
    } else {
        if check::Check::everything().run(control) != ExitCode::SUCCESS {
            eprintln!("explore: some results differ from the expected verdicts; the manual was not changed");
            return ExitCode::FAILURE;
        }
        report::rewrite(docs)
    };
    match result {
        Ok(files) if files.is_empty() => ExitCode::SUCCESS,
        Ok(files) if check => {
            eprintln!("explore: out of date: {}; run `explore report`", files.join(", "));
            ExitCode::FAILURE
        }
        Ok(files) => {
            println!("rewritten: {}", files.join(", "));
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("explore: {}: {error}", docs.display());
            ExitCode::FAILURE
        }
    }
}
