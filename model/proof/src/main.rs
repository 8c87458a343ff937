//! `redfence-proof FOLDER [EDIT]` writes every obligation to a file, for the correct rules or for one
//! variant.

use std::path::Path;
use std::process::ExitCode;

use redfence_proof::rules::Rules;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let (folder, edit) = match arguments.as_slice() {
        [folder] if !folder.starts_with('-') => (folder, None),
        [folder, edit] => (folder, Some(edit.as_str())),
        _ => {
            eprintln!("usage: redfence-proof FOLDER [EDIT]");
            return ExitCode::from(64);
        }
    };
    match write(Path::new(folder), edit) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("redfence-proof: {error}");
            ExitCode::FAILURE
        }
    }
}

fn write(folder: &Path, edit: Option<&str>) -> Result<(), String> {
    let mut known = edit.is_none();
    for (name, rules) in Rules::all()? {
        let (rules, schedules) = match edit {
            None => (rules.clone(), rules.examples),
            Some(edit) => match rules.edits.iter().find(|one| one.name == edit) {
                None => continue,
                Some(edit) => {
                    let violation = edit.violation.clone().map(|schedule| (edit.name.clone(), schedule));
                    (rules.with(edit)?, Vec::from_iter(violation))
                }
            },
        };
        known = true;
        let folder = folder.join(name);
        std::fs::create_dir_all(&folder).map_err(|error| format!("{}: {error}", folder.display()))?;
        let mut all = rules.obligations()?;
        println!("{} in {}: each must be unsat", all.len(), folder.display());
        let possible = rules.possibilities()?;
        println!("{} possible-* in {}: each must be sat", possible.len(), folder.display());
        all.extend(possible);
        if !schedules.is_empty() {
            println!("{} schedule-* in {}: each must be sat", schedules.len(), folder.display());
        }
        for (name, schedule) in &schedules {
            all.push(rules.execution(name, schedule)?);
        }
        for obligation in all {
            let file = folder.join(obligation.file_name());
            std::fs::write(&file, obligation.text).map_err(|error| format!("{}: {error}", file.display()))?;
        }
    }
    if known { Ok(()) } else { Err(format!("nothing has the edit `{}`", edit.unwrap_or_default())) }
}
