//! `redfence completions` and `redfence man`: generate shell completions and manual pages.

use clap::CommandFactory;
use clap_complete::Shell;

use crate::args::Cli;
use crate::exit::Exit;
use crate::failure::Failure;
use crate::{output, redact};

const NAME: &str = "redfence";

pub(crate) fn completions(shell: Shell) -> Result<Exit, Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Cli::command(), NAME, &mut script);
    print(&script)
}

/// The page of one command, or that of the whole tool.
pub(crate) fn man(command: Option<&str>) -> Result<Exit, Failure> {
    let mut tool = Cli::command();
    // Gives each command its full name and the global options.
    tool.build();
    let shown = match command {
        None => tool,
        Some(name) => {
            let found = tool.find_subcommand(name).filter(|command| !command.is_hide_set());
            let unknown =
                || Failure::new(Exit::Usage, format!("there is no command {:?}", redact::argument(name)));
            found.cloned().ok_or_else(|| unknown().next("redfence --help lists all of them"))?
        }
    };
    let mut page = Vec::new();
    clap_mangen::Man::new(shown).render(&mut page).map_err(|error| Failure::new(Exit::Internal, error))?;
    print(&page)
}

fn print(text: &[u8]) -> Result<Exit, Failure> {
    output::line(String::from_utf8_lossy(text).trim_end());
    Ok(Exit::Ok)
}
