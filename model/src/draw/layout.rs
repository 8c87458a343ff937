//! Where everything goes.

use super::Options;
use super::parts::shown;
use crate::trace::{LaneKind, Moment, Trace};

/// Width of the column of sentences.
const TEXT: i32 = 348;
/// The same without sentences.
const BARE: i32 = 44;
/// Letters of a sentence on one line; fewer where they are bold.
const LETTERS: usize = 50;
const BOLD: usize = 44;
const CLIENT: i32 = 84;
const NODE: i32 = 92;
const HEAD: i32 = 92;
/// The part of `HEAD` that holds the lane headings.
pub(super) const NAMES: i32 = 38;
/// Below the last step: how bars go on.
const TAIL: i32 = 46;
const LINE: i32 = 15;
/// The height of a line of the title, and the width of ten of its letters.
pub(super) const TITLE_LINE: i32 = 18;
const TITLE_LETTERS: i32 = 83;
/// The width that the legend needs.
const LEGEND: i32 = 830;

/// A run of moments: from the step that begins it to the one that ends it, or to the end of the
/// trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Span {
    pub(super) from: usize,
    pub(super) to: Option<usize>,
}

/// A client's validity, by number of the client.
pub(super) struct Validity {
    pub(super) client: usize,
    pub(super) span: Span,
    /// Nodes whose keys it rests on.
    pub(super) nodes: Vec<usize>,
    /// How long it would go on after the end.
    pub(super) left: Option<u64>,
}

/// A key at a node, by number of the node and of the client.
pub(super) struct KeySpan {
    pub(super) node: usize,
    pub(super) client: usize,
    pub(super) span: Span,
    pub(super) left: Option<u64>,
}

/// Where everything goes.
pub(super) struct Layout {
    pub(super) width: i32,
    pub(super) height: i32,
    /// Without sentences.
    pub(super) bare: bool,
    /// Where the lanes begin.
    left: i32,
    /// Where they end.
    right: i32,
    /// The title, line by line.
    pub(super) title: Vec<String>,
    /// Middle of each lane.
    lanes: Vec<(String, i32)>,
    clients: Vec<String>,
    nodes: Vec<String>,
    /// Upper and lower edge of each step's row, from the start.
    rows: Vec<(i32, i32)>,
    /// The text of each step, line by line.
    pub(super) texts: Vec<Vec<String>>,
    pub(super) validities: Vec<Validity>,
    pub(super) keys: Vec<KeySpan>,
    /// Moments at which there is more than one holder.
    pub(super) overlaps: Vec<Span>,
    /// Moments at which a client, given by its number, is paused.
    pub(super) pauses: Vec<(usize, Span)>,
}

impl Layout {
    /// For this trace.
    pub(super) fn new(trace: &Trace, Options { bare, title, .. }: Options<'_>) -> Self {
        let left = if bare { BARE } else { TEXT };
        let mut x = left;
        let lanes: Vec<(String, i32)> = trace
            .lanes
            .iter()
            .map(|lane| {
                let width = if lane.kind == LaneKind::Node { NODE } else { CLIENT };
                x += width;
                (lane.id.clone(), x - width / 2)
            })
            .collect();
        let of = |kind| trace.lanes.iter().filter(move |lane| lane.kind == kind).map(|lane| lane.id.clone());
        let texts: Vec<Vec<String>> = trace
            .steps
            .iter()
            .map(|step| wrap(&step.sentence, if step.fault { BOLD } else { LETTERS }))
            .collect();
        let width = if bare { x + 56 } else { LEGEND.max(x + 56) };
        let letters = usize::try_from((width - 24) * 10 / TITLE_LETTERS).unwrap_or(0);
        let title = wrap(title.unwrap_or(&format!("{}: {}", trace.scenario, trace.shows)), letters);
        let more_lines = i32::try_from(title.len() - 1).unwrap_or(0);
        let head = if bare { NAMES } else { HEAD + more_lines * TITLE_LINE };
        let mut y = head + 28;
        let mut rows = vec![(head, y)];
        for (step, text) in trace.steps.iter().zip(&texts) {
            let harms = newly(trace.moment(step.number - 1), &step.after).count();
            let lines = i32::try_from(text.len() + harms).unwrap_or(i32::MAX / LINE);
            let row = if bare { 30 } else { (lines * LINE + 11).max(30) };
            rows.push((y, y + row));
            y += row;
        }
        let mut layout = Self {
            width,
            height: y + TAIL + 24,
            bare,
            left,
            right: x,
            title,
            lanes,
            clients: of(LaneKind::Client).collect(),
            nodes: of(LaneKind::Node).collect(),
            rows,
            texts,
            validities: Vec::new(),
            keys: Vec::new(),
            overlaps: overlaps(trace),
            pauses: Vec::new(),
        };
        layout.pauses = layout.pauses_of(trace);
        layout.keys = layout.keys_of(trace);
        layout.validities = layout.validities_of(trace);
        layout
    }

    /// Middle of a lane.
    pub(super) fn x(&self, lane: &str) -> Option<i32> {
        self.lanes.iter().find(|(id, _)| id == lane).map(|(_, x)| *x)
    }

    /// Where the lanes begin and end.
    pub(super) fn across(&self) -> (i32, i32) {
        (self.left, self.right)
    }

    /// Height of a step, 0 for the start.
    pub(super) fn y(&self, step: usize) -> i32 {
        let (top, bottom) = self.row(step);
        (top + bottom) / 2
    }

    /// Upper and lower edge of a step's row.
    pub(super) fn row(&self, step: usize) -> (i32, i32) {
        self.rows.get(step).copied().unwrap_or((HEAD, HEAD))
    }

    /// Where bars that do not end are cut.
    pub(super) fn bottom(&self) -> i32 {
        self.height - 24
    }

    /// Upper and lower end of a bar.
    pub(super) fn ends(&self, span: Span) -> (i32, i32) {
        (self.y(span.from), span.to.map_or(self.bottom() - 12, |step| self.y(step)))
    }

    /// Where a client's key is drawn on the lane of a node.
    pub(super) fn key_x(&self, node: usize, client: usize) -> i32 {
        let middle = self.nodes.get(node).and_then(|lane| self.x(lane)).unwrap_or(0);
        let offset = |index: usize| i32::try_from(index).unwrap_or(0) * 24;
        middle + offset(client) - offset(self.clients.len().saturating_sub(1)) / 2
    }

    /// Whether this is the lane of a node.
    pub(super) fn is_node(&self, lane: &str) -> bool {
        self.nodes.iter().any(|node| node == lane)
    }

    /// Middle of a client's lane.
    pub(super) fn client_x(&self, client: usize) -> i32 {
        self.clients.get(client).and_then(|lane| self.x(lane)).unwrap_or(0)
    }

    /// Number of clients and nodes.
    pub(super) fn size(&self) -> (usize, usize) {
        (self.clients.len(), self.nodes.len())
    }

    /// By which colour a lane goes: that of its client.
    pub(super) fn colour(&self, lane: &str) -> &'static str {
        self.clients.iter().position(|client| client == lane).map_or("", colour)
    }

    fn pauses_of(&self, trace: &Trace) -> Vec<(usize, Span)> {
        let of = |(client, lane): (usize, &String)| {
            let is_paused =
                |moment: &Moment| moment.clients.iter().any(|it| it.lane == *lane && it.pace == "paused");
            spans(trace, |moment| is_paused(moment).then_some(client))
        };
        self.clients.iter().enumerate().flat_map(of).collect()
    }

    fn keys_of(&self, trace: &Trace) -> Vec<KeySpan> {
        let mut keys = Vec::new();
        for (node, lane) in self.nodes.iter().enumerate() {
            let key = |moment: &Moment| {
                let keeper = moment.nodes.iter().find(|keeper| keeper.lane == *lane)?;
                keeper.key.as_ref().map(|key| (key.client.clone(), key.attempt))
            };
            for ((owner, _), span) in spans(trace, key) {
                let Some(client) = self.clients.iter().position(|client| *client == owner) else { continue };
                let last = trace.moment(trace.steps.len());
                let keeper = last.nodes.iter().find(|keeper| keeper.lane == *lane);
                let left = keeper.and_then(|keeper| keeper.key.as_ref()?.left).filter(|_| span.to.is_none());
                let left = left.map(|left| shown(trace, left));
                keys.push(KeySpan { node, client, span, left });
            }
        }
        keys
    }

    fn validities_of(&self, trace: &Trace) -> Vec<Validity> {
        let mut validities = Vec::new();
        for (client, lane) in self.clients.iter().enumerate() {
            let of = |moment: &Moment| moment.clients.iter().find(|client| client.lane == *lane).cloned();
            let attempt = |moment: &Moment| of(moment).filter(|client| client.in_validity).map(|c| c.attempt);
            for (_, span) in spans(trace, attempt) {
                let before = |key: &&KeySpan| key.client == client && key.span.from <= span.from;
                let mut nodes: Vec<usize> = self.keys.iter().filter(before).map(|key| key.node).collect();
                nodes.dedup();
                let last = of(trace.moment(trace.steps.len()));
                let left = last.and_then(|client| client.validity_left).filter(|_| span.to.is_none());
                let left = left.map(|left| shown(trace, left));
                validities.push(Validity { client, span, nodes, left });
            }
        }
        validities
    }
}

/// The class of a client's colour.
pub(super) fn colour(client: usize) -> &'static str {
    ["a", "b", "c"][client % 3]
}

/// Properties that are violated afterwards and were not before.
pub(super) fn newly<'a>(before: &'a Moment, after: &'a Moment) -> impl Iterator<Item = &'a String> {
    after.violated.iter().filter(|name| !before.violated.contains(name))
}

/// Runs of moments with one value.
fn spans<K: PartialEq>(trace: &Trace, value: impl Fn(&Moment) -> Option<K>) -> Vec<(K, Span)> {
    let mut spans: Vec<(K, Span)> = Vec::new();
    for (step, moment) in trace.moments().enumerate() {
        let now = value(moment);
        if let Some((open, span)) = spans.last_mut()
            && span.to.is_none()
        {
            if now.as_ref() == Some(open) {
                continue;
            }
            span.to = Some(step);
        }
        spans.extend(now.map(|value| (value, Span { from: step, to: None })));
    }
    spans
}

fn overlaps(trace: &Trace) -> Vec<Span> {
    let two = |moment: &Moment| {
        (moment.clients.iter().filter(|client| client.in_validity).count() > 1
            && moment.violated.iter().any(|name| name == "mutual-exclusion"))
        .then_some(())
    };
    spans(trace, two).into_iter().map(|((), span)| span).collect()
}

/// A sentence in lines.
fn wrap(sentence: &str, letters: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in sentence.split_whitespace() {
        let Some(line) = lines.last_mut() else { break };
        if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > letters {
            lines.push(word.into());
        } else {
            if !line.is_empty() {
                line.push(' ');
            }
            line.push_str(word);
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_sentence_is_broken_between_words() {
        let sentence =
            "B hears from node 0: granted, number 2; B asks all nodes to rise to 2, and waits for them";
        let lines = wrap(sentence, LETTERS);
        assert!(lines.len() == 2 && lines.iter().all(|line| line.chars().count() <= LETTERS), "{lines:?}");
        assert_eq!(lines.join(" "), sentence);
    }
}
