//! Computes the coordinates of a diagram's elements.

use super::options::Options;
use crate::explorer::trace::{LaneKind, Moment, Trace, Unit};

/// Width of the column of sentences.
pub(super) const SENTENCE_WIDTH: i32 = 348;
/// The width of the column of sentences if it shows only step numbers.
const STEP_NUMBER_WIDTH: i32 = 44;
/// Characters per line of a sentence, in regular and in bold type.
const LINE_CHARS: usize = 50;
const BOLD_LINE_CHARS: usize = 44;
const CLIENT_LANE_WIDTH: i32 = 84;
const NODE_LANE_WIDTH: i32 = 92;
/// Two diagrams with more lanes than this fit side by side in 1280 pixels only with the narrow widths.
const MAX_WIDE_LANES: usize = 6;
const NARROW_CLIENT_LANE_WIDTH: i32 = 72;
const NARROW_NODE_LANE_WIDTH: i32 = 88;
const HEADER_HEIGHT: i32 = 92;
/// The part of `HEADER_HEIGHT` that holds the lane headings.
pub(super) const LANE_HEADING_HEIGHT: i32 = 38;
/// The space below the last step, into which unfinished bars extend.
const TAIL_HEIGHT: i32 = 46;
const LINE_HEIGHT: i32 = 15;
/// The height of a line of the title, and the width of ten of its letters.
pub(super) const TITLE_LINE_HEIGHT: i32 = 18;
const TITLE_TEN_CHARS_WIDTH: i32 = 83;
/// The width that the legend needs.
const LEGEND_WIDTH: i32 = 830;

/// A range of steps. `to` is `None` if the range lasts to the end of the trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Span {
    pub(super) from: usize,
    pub(super) to: Option<usize>,
}

/// The steps during which a client's lease is valid.
pub(super) struct ValiditySpan {
    pub(super) client: usize,
    pub(super) span: Span,
    /// The nodes that have had a key of this client by the start of the lease, other than a past attempt's.
    pub(super) nodes: Vec<usize>,
    /// The validity that remains at the end of the trace.
    pub(super) left: Option<u64>,
}

/// The steps during which a node has a client's key.
pub(super) struct KeySpan {
    pub(super) node: usize,
    pub(super) client: usize,
    /// The attempt that has set the key.
    attempt: u64,
    pub(super) span: Span,
    pub(super) left: Option<u64>,
}

/// The coordinates of a diagram's elements.
pub(super) struct Layout {
    pub(super) width: i32,
    pub(super) height: i32,
    /// Whether the steps' sentences are omitted.
    pub(super) bare: bool,
    /// The left edge of the first lane.
    left: i32,
    /// The right edge of the last lane.
    right: i32,
    /// The title, line by line.
    pub(super) title: Vec<String>,
    /// The ID and centre of each lane.
    lanes: Vec<(String, i32)>,
    clients: Vec<String>,
    nodes: Vec<String>,
    /// The upper and lower edge of each step's row. Row 0 is the initial state.
    rows: Vec<(i32, i32)>,
    /// The text of each step, line by line.
    pub(super) texts: Vec<Vec<String>>,
    pub(super) validities: Vec<ValiditySpan>,
    pub(super) keys: Vec<KeySpan>,
    /// Moments at which there is more than one holder.
    pub(super) overlaps: Vec<Span>,
    /// Moments at which a client, given by its number, is paused.
    pub(super) pauses: Vec<(usize, Span)>,
}

impl Layout {
    pub(super) fn new(trace: &Trace, Options { bare, title, .. }: Options<'_>) -> Self {
        let left = if bare { STEP_NUMBER_WIDTH } else { SENTENCE_WIDTH };
        let is_narrow = bare && trace.lanes.len() > MAX_WIDE_LANES;
        let node_width = if is_narrow { NARROW_NODE_LANE_WIDTH } else { NODE_LANE_WIDTH };
        let client_width = if is_narrow { NARROW_CLIENT_LANE_WIDTH } else { CLIENT_LANE_WIDTH };
        let mut x = left;
        let lanes: Vec<(String, i32)> = trace
            .lanes
            .iter()
            .map(|lane| {
                let width = if lane.kind == LaneKind::Node { node_width } else { client_width };
                x += width;
                (lane.id.clone(), x - width / 2)
            })
            .collect();
        let of = |kind| trace.lanes.iter().filter(move |lane| lane.kind == kind).map(|lane| lane.id.clone());
        let texts: Vec<Vec<String>> = trace
            .steps
            .iter()
            .map(|step| wrap(&step.sentence, if step.fault { BOLD_LINE_CHARS } else { LINE_CHARS }))
            .collect();
        let width = if bare { x + 56 } else { LEGEND_WIDTH.max(x + 56) };
        let max_chars = usize::try_from((width - 24) * 10 / TITLE_TEN_CHARS_WIDTH).unwrap_or(0);
        let title = wrap(title.unwrap_or(&default_title(trace)), max_chars);
        let more_lines = i32::try_from(title.len() - 1).unwrap_or(0);
        let head = if bare { LANE_HEADING_HEIGHT } else { HEADER_HEIGHT + more_lines * TITLE_LINE_HEIGHT };
        let mut y = head + 28;
        let mut rows = vec![(head, y)];
        for (step, text) in trace.steps.iter().zip(&texts) {
            let violations = new_violations(trace.moment(step.number - 1), &step.after).count();
            let lines = i32::try_from(text.len() + violations).unwrap_or(i32::MAX / LINE_HEIGHT);
            let row = if bare { 30 } else { (lines * LINE_HEIGHT + 11).max(30) };
            rows.push((y, y + row));
            y += row;
        }
        let mut layout = Self {
            width,
            height: y + TAIL_HEIGHT + 24,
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

    /// The left and right edges of the area with the lanes.
    pub(super) fn x_range(&self) -> (i32, i32) {
        (self.left, self.right)
    }

    /// The vertical centre of a step's row; step 0 is the initial state.
    pub(super) fn y(&self, step: usize) -> i32 {
        let (top, bottom) = self.row(step);
        (top + bottom) / 2
    }

    /// Upper and lower edge of a step's row.
    pub(super) fn row(&self, step: usize) -> (i32, i32) {
        self.rows.get(step).copied().unwrap_or((HEADER_HEIGHT, HEADER_HEIGHT))
    }

    /// The y coordinate at which the lanes end.
    pub(super) fn bottom(&self) -> i32 {
        self.height - 24
    }

    /// Upper and lower end of a bar.
    pub(super) fn y_range(&self, span: Span) -> (i32, i32) {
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

    /// The CSS colour class of a client's lane; empty for other lanes.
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
                let node_state = moment.nodes.iter().find(|node_state| node_state.lane == *lane)?;
                node_state.key.as_ref().map(|key| (key.client.clone(), key.attempt))
            };
            for ((owner, attempt), span) in spans(trace, key) {
                let Some(client) = self.clients.iter().position(|client| *client == owner) else { continue };
                let last = trace.moment(trace.steps.len());
                let node_state = last.nodes.iter().find(|node_state| node_state.lane == *lane);
                let last_left = node_state.and_then(|node_state| node_state.key.as_ref()?.left);
                let left = if span.to.is_none() { last_left } else { None };
                let left = left.map(|left| display_time(trace, left));
                keys.push(KeySpan { node, client, attempt, span, left });
            }
        }
        keys
    }

    fn validities_of(&self, trace: &Trace) -> Vec<ValiditySpan> {
        let mut validities = Vec::new();
        for (client, lane) in self.clients.iter().enumerate() {
            let of = |moment: &Moment| moment.clients.iter().find(|client| client.lane == *lane).cloned();
            let attempt = |moment: &Moment| of(moment).filter(|client| client.in_validity).map(|c| c.attempt);
            for (attempt, span) in spans(trace, attempt) {
                let is_past =
                    |key: &KeySpan| key.attempt < attempt && key.span.to.is_some_and(|to| to <= span.from);
                let before =
                    |key: &&KeySpan| key.client == client && key.span.from <= span.from && !is_past(key);
                let mut nodes: Vec<usize> = self.keys.iter().filter(before).map(|key| key.node).collect();
                nodes.dedup();
                let last = of(trace.moment(trace.steps.len()));
                let last_left = last.and_then(|client| client.validity_left);
                let left = if span.to.is_none() { last_left } else { None };
                let left = left.map(|left| display_time(trace, left));
                validities.push(ValiditySpan { client, span, nodes, left });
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
pub(super) fn new_violations<'a>(before: &'a Moment, after: &'a Moment) -> impl Iterator<Item = &'a String> {
    after.violated.iter().filter(|name| !before.violated.contains(name))
}

/// Groups consecutive steps in which `value` returns the same `Some`.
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
    let has_two_holders = |moment: &Moment| {
        (moment.clients.iter().filter(|client| client.in_validity).count() > 1
            && moment.violated.iter().any(|name| name == "mutual-exclusion"))
        .then_some(())
    };
    spans(trace, has_two_holders).into_iter().map(|((), span)| span).collect()
}

/// Wraps a sentence at word boundaries.
fn wrap(sentence: &str, max_chars: usize) -> Vec<String> {
    let mut lines = vec![String::new()];
    for word in sentence.split_whitespace() {
        let Some(line) = lines.last_mut() else { break };
        if !line.is_empty() && line.chars().count() + 1 + word.chars().count() > max_chars {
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

/// Converts microseconds to milliseconds for display. Ticks are unchanged.
pub(super) fn display_time(trace: &Trace, span: u64) -> u64 {
    if trace.clock.unit == Unit::Microsecond { span / 1_000 } else { span }
}

/// The scenario's name and description. A question has only the latter, which says the same in words.
pub fn default_title(trace: &Trace) -> String {
    if crate::world::question::is_question(&trace.scenario) {
        return trace.shows.clone();
    }
    format!("{}: {}", trace.scenario, trace.shows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_sentence_is_broken_between_words() {
        let sentence =
            "B hears from node 0: granted, number 2; B asks all nodes to rise to 2, and waits for them";
        let lines = wrap(sentence, LINE_CHARS);
        assert!(lines.len() == 2 && lines.iter().all(|line| line.chars().count() <= LINE_CHARS), "{lines:?}");
        assert_eq!(lines.join(" "), sentence);
    }
}
