//! `explore lessons`: the lessons as files.

use std::fs;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::output;

#[derive(clap::Args)]
pub(crate) struct Lessons {
    /// Directory to write to. It is created if necessary, and other files in it are kept.
    dir: PathBuf,
    /// Link to the manual at this URL, which may be relative to DIR.
    #[arg(long, value_name = "URL", value_parser = url)]
    manual: Option<String>,
}

impl Lessons {
    /// Writes the files, or reports why it cannot.
    pub(crate) fn write(&self) -> ExitCode {
        match self.write_files() {
            Ok(()) => {
                output::print_line(&format!(
                    "wrote the lessons; open {}",
                    self.dir.join("index.html").display()
                ));
                ExitCode::SUCCESS
            }
            Err(error) => output::report_error(&*error),
        }
    }

    fn write_files(&self) -> Result<(), Box<dyn std::error::Error>> {
        let files = crate::serve::lesson_files(self.manual.as_deref())?;
        fs::create_dir_all(&self.dir)
            .map_err(|error| format!("cannot create the directory {}: {error}", self.dir.display()))?;
        for (name, text) in files {
            let path = self.dir.join(name);
            fs::write(&path, text).map_err(|error| format!("cannot write {}: {error}", path.display()))?;
        }
        Ok(())
    }
}

fn url(text: &str) -> Result<String, &'static str> {
    let scheme = text.split_once(':').map(|(scheme, _)| scheme).filter(|it| !it.contains(['/', '?', '#']));
    let is_link = scheme.is_none_or(|scheme| ["http", "https", "file"].contains(&&*scheme.to_lowercase()));
    if text.is_empty() || text.contains(char::is_whitespace) || !is_link {
        return Err(
            "expected a relative URL such as ../index.html, or an http, https or file URL, without spaces",
        );
    }
    Ok(text.to_owned())
}
