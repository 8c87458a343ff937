//! Builds the trace of a simulated or live run, step by step.

use redfence_trace::trace::{Mark, Message, Moment, Step, Trace};

/// Appends a step that leads to the state `after`.
pub fn add_step(trace: &mut Trace, sentence: String, fault: bool, marks: Vec<Mark>, after: Moment) {
    let mut changes = trace.moment(trace.steps.len()).changes(&after);
    // Clocks advance at every step, so they are not listed as changes.
    changes.retain(|change| change.field != "clock");
    let number = trace.steps.len() + 1;
    let reached = Vec::new();
    trace.steps.push(Step {
        number,
        action: None,
        does: None,
        sentence,
        fault,
        marks,
        changes,
        reached,
        after,
    });
}

/// Appends a message that the latest step sent, and returns its index.
pub fn add_message(trace: &mut Trace, from: String, to: String, label: String, is_reply: bool) -> usize {
    let sent = trace.steps.len();
    let message = Message { from, to, label, answer: is_reply, sent, arrives: None, lost: None, late: false };
    trace.messages.push(message);
    trace.messages.len() - 1
}
