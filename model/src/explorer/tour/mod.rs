//! The tour: each lesson has a pinned schedule for a design that fails, and one for its repair.
//!
//! Nothing is searched. A [`Scene`] is a few steps with a caption, and with the facts that the caption
//! states, which `tests/model/tour.rs` checks against the trace.

mod lesson;
mod markdown;
mod redlock;
mod rejoin;

use std::ops::RangeInclusive;

use crate::explorer::trace::{self, Error, Fence, Moment, RESOURCE, Trace, Unit};
use crate::world::{Move, scenario};
pub use lesson::{Claim, Lesson, Scene, Side};
pub use markdown::files;

/// The tour's title.
pub const TITLE: &str = "A tour of Redlock's failures";

/// What a reader needs to know before the first lesson. Code is between backticks.
pub const INTRODUCTION: [&str; 3] = [
    "A Redlock client holds a lock when a majority of the Redis nodes, here two of three, have granted it by \
     storing a key for that client. The keys expire after a time to live (TTL). A lock that expires is \
     called a lease. The client considers it valid for the TTL, minus the time that it took to acquire and a \
     margin for clock drift. The lock protects a resource, such as a database. Here the resource stores one \
     value, and clients read it, add 1 and write it back.",
    "Each lesson exposes a design that fails, and its repair, to the same events. The runs are \
     executions of redfence's protocol code in a model, where time passes in ticks. Each lesson also names \
     a search, in which a model checker tries every schedule of the repair within small bounds.",
    "In short: a lease cannot protect data by itself. Each holder needs a fencing token, a number larger than \
     that of every earlier holder, and the resource must check it on reads and writes. redfence's tokens need no \
     clocks. They assume that a majority of the nodes keeps its data, that \
     restarts are detected, and that clients share one list of nodes. Leases also never overlap if, in addition, \
     no key is evicted or removed by force, no clock jumps, and each clock stays within 8.3% of the true rate.",
];

/// The lessons, in order.
pub fn lessons() -> impl Iterator<Item = &'static Lesson> {
    redlock::LESSONS.iter().chain(rejoin::LESSONS)
}

/// One side of a lesson, executed.
#[derive(Debug)]
pub struct Run {
    /// The trace of the whole schedule.
    pub trace: Trace,
    /// Each scene, with the numbers of its steps.
    pub scenes: Vec<(&'static Scene, RangeInclusive<usize>)>,
}

/// A column of a run's table: its heading, and the text after a number of steps.
pub type Column = (&'static str, fn(&Trace, usize) -> String);

impl Lesson {
    /// Executes the failure and the repair.
    ///
    /// # Panics
    /// If a side names a scenario that does not exist.
    pub fn runs(&self) -> Result<[Run; 2], Error> {
        let run = |side: &Side| {
            let scenario = scenario::find(side.scenario).expect("the scenario of a lesson");
            let scenes = || self.opening.iter().chain(side.ending);
            let parts: Vec<&[Move]> = scenes().map(|Scene(_, moves, _)| *moves).collect();
            let (trace, steps) = trace::perform(&scenario, &parts)?;
            Ok::<_, Error>(Run { trace, scenes: scenes().zip(steps).collect() })
        };
        Ok([run(&self.sides[0])?, run(&self.sides[1])?])
    }
}

impl Run {
    /// Whether these steps add a violation.
    pub fn violates(&self, steps: &RangeInclusive<usize>) -> bool {
        let violated = |at| self.trace.moment(at).violated.len();
        violated(*steps.end()) > violated(steps.start() - 1)
    }

    /// The parts of the state that matter in this run.
    pub fn columns(&self) -> Vec<Column> {
        let trace = &self.trace;
        let is_timed = trace.clock.unit != Unit::None;
        let has_value = trace.messages.iter().any(|message| message.to == RESOURCE);
        let is_fenced = trace.settings.as_ref().is_some_and(|settings| settings.fence != Fence::None);
        let mut claims = self.scenes.iter().flat_map(|(Scene(.., claims), _)| *claims);
        let has_ttls = claims.any(|claim| matches!(claim, Claim::Lives(_)));
        let all: [(bool, Column); 8] = [
            (true, ("Keys", |trace, at| each_node(trace.moment(at), key))),
            (has_ttls, ("TTLs", |trace, at| each_node(trace.moment(at), remaining_ttl))),
            (
                !is_timed,
                ("Counters", |trace, at| each_node(trace.moment(at), |node| node.number.to_string())),
            ),
            (!trace.start.operators.is_empty(), ("Epochs", |trace, at| each_node(trace.moment(at), epoch))),
            (is_timed, ("Holders", |trace, at| holders(trace.moment(at)))),
            (!is_timed, ("Tokens", |trace, at| tokens(trace.moment(at)))),
            (has_value, ("Value", |trace, at| trace::stored_value(trace, at).into())),
            (has_value && is_fenced, ("Fence", |trace, at| fence(trace.moment(at)))),
        ];
        all.into_iter().filter_map(|(matters, column)| matters.then_some(column)).collect()
    }
}

/// Explains why a step of one run does not correspond to the other's step of that number, if so.
pub fn different_lengths(runs: &[Run; 2]) -> Option<String> {
    let [failure, repair] = runs.each_ref().map(|run| run.trace.steps.len());
    (failure != repair).then(|| {
        format!(
            "The designs react differently, so the failure takes {failure} steps and the repair {repair}."
        )
    })
}

/// Explains the columns of a lesson's tables.
pub fn explanation(runs: &[Run; 2]) -> String {
    let has = |name: &str| runs.iter().flat_map(Run::columns).any(|(heading, _)| heading == name);
    let parts = [
        ("Keys", " Keys shows whose key nodes 0, 1 and 2 have."),
        ("TTLs", " TTLs are the ticks that those keys have left."),
        ("Counters", " Counters are those of the same nodes."),
        ("Epochs", " A node without an epoch does not vote: it grants nothing."),
        ("Tokens", " Tokens are those that the clients have taken."),
        ("Holders", " Holders are the clients whose lease is considered valid."),
        ("Value", " Value is what the resource stores."),
        ("Fence", " Fence is the largest token that the resource has recorded."),
    ];
    let parts: String = parts.into_iter().filter(|(name, _)| has(name)).map(|(_, text)| text).collect();
    format!("Each row ends with the state after its steps.{parts}")
}

/// Explains a lesson's drawings, and the terms that their steps use.
pub fn legend(runs: &[Run; 2]) -> String {
    let uses =
        |word: &str| runs.iter().flat_map(|run| &run.trace.steps).any(|step| step.sentence.contains(word));
    legend_for(uses, runs[0].trace.clock.unit != Unit::None)
}

/// Explains the drawings in the manual, none of which has a joiner.
fn manual_legend() -> String {
    legend_for(|word| word != "joiner", true)
}

fn legend_for(uses: impl Fn(&str) -> bool, is_timed: bool) -> String {
    let terms = [
        (
            "counter",
            " In redfence, each grant raises a counter on its node, and a token is a counter that a \
             majority has returned.",
        ),
        ("confirm", " If the counters differ, the client asks the nodes to confirm the largest."),
        (
            "joiner",
            " A joiner probes the nodes, claims the restarted one, raises the others to a new epoch, and copies \
             their keys. It then admits the node, which gives it a vote and a floor for its counter.",
        ),
    ];
    let terms: String = terms.into_iter().filter(|(word, _)| uses(word)).map(|(_, text)| text).collect();
    let left = if is_timed { " Below a bar, +n is the number of ticks that it has left." } else { "" };
    let pause = if uses("PAUSES") { " A purple band on a client is a pause." } else { "" };
    format!(
        "Time runs downward, and arrows are messages. A bar on a node is a key. A bar on a client is its lease, \
         which is repeated as a dashed frame around its keys.{pause}{left}{terms}"
    )
}

/// Formats the numbers of a scene's steps.
pub fn numbers(steps: &RangeInclusive<usize>) -> String {
    match (steps.start(), steps.end()) {
        (first, last) if first == last => first.to_string(),
        (first, last) => format!("{first}\u{2013}{last}"),
    }
}

/// The text of an empty cell. It is a minus sign, because browsers may break a line after a dash.
const EMPTY_CELL: &str = "\u{2212}";

fn each_node(moment: &Moment, text: fn(&trace::Node) -> String) -> String {
    moment.nodes.iter().map(text).collect::<Vec<_>>().join("\u{a0}")
}

fn key(node: &trace::Node) -> String {
    node.key.as_ref().map_or(EMPTY_CELL.into(), |key| key.client.clone())
}

fn remaining_ttl(node: &trace::Node) -> String {
    node.key.as_ref().and_then(|key| key.left).map_or(EMPTY_CELL.into(), |left| left.to_string())
}

fn epoch(node: &trace::Node) -> String {
    node.epoch.map_or(EMPTY_CELL.into(), |epoch| epoch.to_string())
}

fn fence(moment: &Moment) -> String {
    moment.resource.filter(|resource| resource.mark > 0).map_or(EMPTY_CELL.into(), |it| it.mark.to_string())
}

fn holders(moment: &Moment) -> String {
    comma_separated(
        moment.clients.iter().filter(|client| client.in_validity).map(|client| client.lane.clone()),
    )
}

fn tokens(moment: &Moment) -> String {
    comma_separated(
        moment.clients.iter().filter_map(|client| Some(format!("{}:\u{a0}{}", client.lane, client.token?))),
    )
}

fn comma_separated(items: impl Iterator<Item = String>) -> String {
    let items: Vec<String> = items.collect();
    if items.is_empty() { EMPTY_CELL.into() } else { items.join(",\u{a0}") }
}
