//! Prints what happens during a run, and its report.

use redfence_demo::agents::report::{Documents, Hit, Report};
use redfence_demo::agents::supervisor::Event;

use crate::output;

/// One event, as a sentence; `None` for an event that only moves the progress bar.
pub(super) fn describe_event(event: &Event) -> Option<String> {
    Some(match event {
        Event::Written(_) => return None,
        Event::Killed { name, document, token, replacement } => {
            format!(
                "{name} is killed as it is about to write {document} (token {token}); {replacement} starts"
            )
        }
        Event::Frozen { name, document, token } => {
            format!("{name} is frozen as it is about to write {document} (token {token})")
        }
        Event::Thawed { name, by, token } => {
            format!("{name} continues: its lock has ended, and {by} has the document (token {token})")
        }
        Event::Rejected { name, document, token } => {
            format!(
                "{name} writes {document} under token {token}: rejected, the store has recorded a larger token"
            )
        }
    })
}

pub(super) fn report(report: &Report, event_log: &[String]) {
    let mut table = output::table(&["agent", "documents", "conflicts", "retries", "rejected", "fault"]);
    for agent in &report.agents {
        let fault = match (agent.killed, agent.frozen) {
            (true, _) => "killed holding a lock",
            (false, true) => "frozen holding a lock",
            (false, false) => "",
        };
        let tally = agent.tally;
        table.add_row([
            agent.name.clone(),
            tally.documents.to_string(),
            tally.conflicts.to_string(),
            tally.retries.to_string(),
            tally.fenced_rejections.to_string(),
            fault.to_owned(),
        ]);
    }
    output::line(table);
    event_log.iter().for_each(output::line);
    output::line(documents(&report.documents));
    output::line(format_args!(
        "late writes rejected: {}; {:.1} s",
        report.rejected_late_writes,
        report.wall_ms as f64 / 1e3
    ));
    output::line(search(&report.search));
}

pub(super) fn documents(documents: &Documents) -> String {
    let Documents { expected, present, lost, duplicated, .. } = documents;
    format!("documents: {present} of {expected} present, {lost} lost, {duplicated} duplicated")
}

/// The documents that the search found, the nearest first.
pub(super) fn search(hits: &[Hit]) -> String {
    let mut table = output::table(&["key", "distance", "text"]);
    for hit in hits {
        table.add_row([hit.key.clone(), format!("{:.3}", hit.distance), hit.text.clone()]);
    }
    table.to_string()
}
