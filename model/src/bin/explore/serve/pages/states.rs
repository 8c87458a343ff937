//! The part of a trace page that shows where each step leads: the marks, and the graph of nearby states.

use std::sync::Arc;

use maud::{Html, html};
use redfence_model::checker::{AnyState, Reachability, StateGraph};
use redfence_model::explorer::report::group_thousands;
use redfence_model::explorer::trace::{Choice, choices, follow};
use redfence_model::world::scenario::Verdict;
use redfence_model::world::{Kind, question};

use super::super::error::PageError;
use super::super::graphs::Knowledge;
use super::super::selection::{self, SelectedTrace, format_path};
use super::super::ways::ReplayedTrace;

/// The scenarios on which the browser opens: without fencing, and with it.
pub(in super::super) const SMALL_PAIR: [&str; 2] = ["s10-pause-one-node", "s10-pause-one-node-repaired"];

/// The drawing's columns: the previous state, the current one, and those after one and two steps.
const COLUMNS: [usize; 4] = [18, 72, 160, 272];
/// The number of steps from the current state to the last column.
const DEPTH: usize = 2;
const ROW_HEIGHT: usize = 30;
const MAX_ROWS: usize = 16;

/// The current state of a trace, and what is known about its future.
pub(super) struct Position<'a> {
    selected: &'a SelectedTrace,
    at: usize,
    replayed: ReplayedTrace<'a>,
    current: AnyState,
    /// The state after each enabled action.
    successors: Vec<AnyState>,
    /// The invariants that hold in every state of a question.
    holding: Vec<&'static str>,
    /// Whether those are all its invariants, so that no graph is needed.
    is_safe: bool,
    /// The violations that a check of the question has found.
    counterexamples: Vec<(&'static str, Vec<usize>)>,
    /// `None` during the search, and if the question is safe.
    graph: Option<Arc<StateGraph>>,
}

/// The indexes of two vertices.
type Edge = (usize, usize);

/// A state in the drawing.
struct Vertex {
    state: AnyState,
    column: usize,
    /// The steps that lead to it.
    title: String,
    url: String,
}

impl<'a> Position<'a> {
    pub(super) fn new(selected: &'a SelectedTrace, at: usize, knowledge: &Knowledge<'_>) -> Self {
        let replayed = ReplayedTrace::new(selected);
        let current = replayed.states[at].clone();
        let successors = replayed.successors(&current);
        let holding = knowledge.holding_invariants(&selected.scenario);
        let mut invariants =
            replayed.model.properties().iter().filter(|property| property.kind == Kind::Always);
        let is_safe = holding.as_ref().is_some_and(|holding| {
            !holding.is_empty() && invariants.all(|invariant| holding.contains(&invariant.name))
        });
        let needs_graph = holding.is_some() && !is_safe;
        let graph = if needs_graph { knowledge.graphs.after(&selected.scenario, &current) } else { None };
        Self {
            selected,
            at,
            replayed,
            current,
            successors,
            holding: holding.unwrap_or_default(),
            is_safe,
            counterexamples: knowledge.runs.counterexamples(selected.scenario.name),
            graph,
        }
    }

    fn is_pending(&self) -> bool {
        self.graph.is_none() && !self.is_safe
    }

    /// On the small pair, says what to do and links to the other scenario.
    pub(super) fn introduction(&self) -> Result<Html, PageError> {
        let scenario = &self.selected.scenario;
        let Some(side) = SMALL_PAIR.iter().position(|name| *name == scenario.name) else {
            return Ok(html! {});
        };
        let other = selection::scenario(SMALL_PAIR[1 - side])?;
        let steps = format_path(&follow(scenario, &self.selected.path[..self.at], &other)?);
        let is_lost = (0..=self.at).any(|at| !self.selected.trace.moment(at).violated.is_empty());
        let is_safe = self.graph.is_some()
            && nearest(&self.reachability(&self.current, 0)) == Reachability::NoViolation;
        let (text, link) = match side {
            0 if is_lost => ("These steps have lost one of the updates.", "Take the same steps with fencing"),
            0 if is_safe => (
                "After these steps, no update can be lost. Go back, and choose another step.",
                "Take the same steps with fencing",
            ),
            0 => ("Choose the steps that lose one of the updates.", "Take the same steps with fencing"),
            _ => (
                "The resource now rejects a token below the largest that it has seen. A rejected client knows that it \
                 must try again, so the value can end at 1 although no acknowledged update is lost.",
                "Take the same steps without fencing",
            ),
        };
        Ok(html! {
            p { "The lock has only one node here, instead of the lessons' three, so that every state can be searched. "
                "A and B each add 1 to a value under the lock, and one of them may pause. Each asks for the lock "
                "only once, and fails if it is taken, or if no reply arrives before the lease would expire. " (text) }
            p { a class="button" href=(format!("/path/{}?steps={steps}", other.name)) { (link) } }
            p class="keys" {
                "A client releases a lease that has expired, but still writes if it has already checked the lease. "
                "The model assumes that the check and the write take no time, so no tick can pass between them "
                "unless the client is paused. A tick is offered only while a key exists or a client is active. "
                "The bounds of the search are listed under \u{201c}What is assumed\u{201d}."
            }
        })
    }

    /// What can follow the current state.
    pub(super) fn summary(&self) -> Html {
        html! {
            p class="reachability" role="status" data-pending[self.is_pending()] {
                "From here: " (self.marks(&self.current, &[]))
                @if let Some(graph) = &self.graph {
                    @let states = group_thousands(graph.states() as u64);
                    @if graph.is_complete_after(&self.current) {
                        small { " (" (states) " states searched in all)" }
                    } @else {
                        small { " (the search stopped at " (states) " states)" }
                        " " small { a href="/states" { "Browse a smaller scenario completely" } }
                        (self.known_verdicts())
                        (self.known_traces())
                        (self.question_verdicts())
                    }
                } @else if self.is_safe {
                    small { " (a complete search of this question found none in any state)" }
                } @else {
                    noscript { " Reload the page for the result." }
                }
            }
        }
    }

    /// The invariants that hold in the scenario's complete search, which is too large for a page.
    fn known_verdicts(&self) -> Html {
        let scenario = &self.selected.scenario;
        let holding = scenario.expect.iter().filter(|expect| expect.verdict == Verdict::Holds);
        let names: Vec<_> = holding.map(|expect| expect.property.name()).collect();
        html! {
            @if let Some(states) = scenario.states && !names.is_empty() {
                br; small {
                    "The recorded, complete search of " (group_thousands(states)) " states found no violation of "
                    (names.join(", ")) "."
                }
            }
        }
    }

    /// What is known to be violated and to hold in a question, and a link to its answer.
    fn question_verdicts(&self) -> Html {
        let name = self.selected.scenario.name;
        html! {
            @for (invariant, path) in &self.counterexamples {
                br; small { a href=(format!("/path/{name}?steps={}&at=0", format_path(path))) {
                    "Start on a trace that violates " (invariant)
                } }
            }
            @if question::is_question(name) {
                br; small {
                    @if !self.holding.is_empty() {
                        "A complete search found no violation of " (self.holding.join(", ")) ". "
                    }
                    a href=(selection::question_url(name)) { "Check this question" }
                }
            }
        }
    }

    /// Links to the scenario's counterexamples, which a search that was cut short may not reach.
    fn known_traces(&self) -> Html {
        let scenario = &self.selected.scenario;
        let violated = scenario.expect.iter().filter(|expect| expect.verdict == Verdict::Violated);
        let others =
            violated.map(|expect| expect.property).filter(|it| Some(*it) != self.selected.property());
        html! {
            @for property in others {
                br; small { a href=(format!("/trace/{}/{}?at=0", scenario.name, property.name())) {
                    (if scenario.is_reduced() { "Start on a trace" } else { "Start on the shortest trace" }) " that violates " (property.name())
                } }
            }
        }
    }

    /// What can follow this action.
    pub(super) fn marks_after(&self, action: usize) -> Html {
        self.marks(&self.successors[action], &[action])
    }

    /// `actions` lead from the current state to `state`. The mark of a violation plays the way there.
    fn marks(&self, state: &AnyState, actions: &[usize]) -> Html {
        if self.is_pending() {
            return html! { span class="verdict unknown" { "searching\u{2026}" } };
        }
        let all = self.reachability(state, actions.len());
        let play = |name: &str| {
            let shortest =
                self.graph.as_ref().and_then(|graph| graph.shortest_way(&self.replayed.model, state, name));
            let way = shortest
                .or_else(|| self.replayed.way(state, DEPTH - actions.len(), name))
                .unwrap_or_default();
            format!("{}&play", self.selected.continued(self.at, &[actions, &way].concat()))
        };
        html! {
            @for (name, reachability) in &all { @match reachability {
                Reachability::Violation(0) => span class="verdict violated" { (name) " violated" },
                Reachability::Violation(steps) | Reachability::ViolationWithin(steps) => {
                    a class="verdict violated" href=(play(name)) title="Play the shortest known way there" {
                        "\u{25b6} " (name) " violated "
                        (if *reachability == Reachability::Violation(*steps) { "in " } else { "within " })
                        (steps) (if *steps == 1 { " step" } else { " steps" })
                    }
                }
                Reachability::NoViolation | Reachability::Unknown => {}
            } " " }
            @match nearest(&all) {
                Reachability::NoViolation => span class="verdict holds" { "no violation within the bounds" },
                Reachability::Unknown => span class="verdict unknown" { "search cut short" },
                _ => {}
            }
        }
    }

    /// For each invariant, what the search or else the trace knows about a state that is `ahead` steps after the
    /// current one. Empty without a graph.
    fn reachability(&self, state: &AnyState, ahead: usize) -> Vec<(&'static str, Reachability)> {
        let mut all = self.graph.as_ref().map(|graph| graph.reachability(state)).unwrap_or_default();
        for (name, reachability) in &mut all {
            if self.holding.contains(name) {
                *reachability = Reachability::NoViolation;
            } else if *reachability == Reachability::Unknown
                && let Some(way) = self.replayed.way(state, DEPTH - ahead, name)
            {
                *reachability = Reachability::ViolationWithin(way.len());
            }
        }
        all
    }

    /// The nearest violation after the previous state, which a search from the current one does not cover.
    fn nearest_after_previous(&self, previous: &AnyState) -> Reachability {
        let mut all = self.reachability(previous, 0);
        for (name, reachability) in self.reachability(&self.current, 0) {
            if let Reachability::Violation(steps) | Reachability::ViolationWithin(steps) = reachability {
                all.push((name, Reachability::ViolationWithin(steps + 1)));
            }
        }
        nearest(&all)
    }

    /// Draws the previous state, the current one, and those within two steps. Equal states are drawn once.
    pub(super) fn drawing(&self, possible: &[Choice]) -> Result<Html, PageError> {
        let (vertices, edges) = self.neighborhood(possible)?;
        let in_column = |column| vertices.iter().filter(move |vertex| vertex.column == column);
        let height =
            ROW_HEIGHT * (0..COLUMNS.len()).map(|column| in_column(column).count()).max().unwrap_or(1);
        let center = |index: usize| {
            let column = vertices[index].column;
            let row = vertices[..index].iter().filter(|vertex| vertex.column == column).count();
            (COLUMNS[column], height * (2 * row + 1) / (2 * in_column(column).count()))
        };
        Ok(html! {
            h2 { "The states nearby" }
            svg class="states" viewBox=(format!("0 0 290 {height}")) role="group" aria-label="The states nearby" {
                @for (from, to) in edges {
                    line x1=(center(from).0) y1=(center(from).1) x2=(center(to).0) y2=(center(to).1) {}
                }
                @for (index, vertex) in vertices.iter().enumerate() { (self.vertex(vertex, center(index))) }
            }
            p class="keys" {
                "The thick circle is this state. To its left is the previous state, if any, and to its right are those "
                "after one and two steps. A number counts the steps to a violation; with \u{2264}, a shorter way may "
                "exist. \u{2717} marks a violation, "
                "\u{2713} means that none is reachable, and ? that the search has not found out. States that differ only "
                "in the names of clients or nodes share a circle."
            }
        })
    }

    fn neighborhood(&self, possible: &[Choice]) -> Result<(Vec<Vertex>, Vec<Edge>), PageError> {
        let Self { selected, at, .. } = *self;
        let title = "This state".to_owned();
        let mut vertices =
            vec![Vertex { state: self.current.clone(), column: 1, title, url: selected.url_at(at) }];
        let mut edges = Vec::new();
        let mut add = |from: usize, vertex: Vertex| {
            let known = vertices
                .iter()
                .position(|other| other.column == vertex.column && other.state == vertex.state);
            let has_room = vertices.iter().filter(|other| other.column == vertex.column).count() < MAX_ROWS;
            let index = known.or_else(|| has_room.then_some(vertices.len()))?;
            vertices.extend(known.is_none().then_some(vertex));
            edges.push((from, index));
            Some(index)
        };
        if let Some(state) = self.replayed.states[..at].last().cloned() {
            add(
                0,
                Vertex { state, column: 0, title: "One step back".to_owned(), url: selected.url_at(at - 1) },
            );
        }
        for (first, state) in possible.iter().zip(&self.successors) {
            let title = format!("{}. {}", first.action + 1, first.sentence);
            let url = selected.fork(at, &[first.action]);
            let Some(from) = add(0, Vertex { state: state.clone(), column: 2, title, url }) else { continue };
            let path = [&selected.path[..at], &[first.action]].concat();
            for (second, state) in
                choices(&selected.scenario, &path)?.iter().zip(self.replayed.successors(state))
            {
                let title = format!("{}; then {}", first.sentence, second.sentence);
                add(
                    from,
                    Vertex {
                        state,
                        column: 3,
                        title,
                        url: selected.fork(at, &[first.action, second.action]),
                    },
                );
            }
        }
        Ok((vertices, edges))
    }

    fn vertex(&self, vertex: &Vertex, (x, y): (usize, usize)) -> Html {
        let reachability = match vertex.column {
            _ if self.is_pending() => Reachability::Unknown,
            0 => self.nearest_after_previous(&vertex.state),
            column => nearest(&self.reachability(&vertex.state, column - 1)),
        };
        let (class, sign) = match reachability {
            Reachability::Violation(0) | Reachability::ViolationWithin(0) => {
                ("violated", "\u{2717}".to_owned())
            }
            Reachability::Violation(steps) => ("violated", steps.to_string()),
            Reachability::ViolationWithin(steps) => ("violated", format!("\u{2264}{steps}")),
            Reachability::NoViolation => ("holds", "\u{2713}".to_owned()),
            Reachability::Unknown => ("unknown", "?".to_owned()),
        };
        html! {
            a href=(vertex.url) class=(class) aria-current=[(vertex.column == 1).then_some("step")] {
                title { (vertex.title) }
                circle cx=(x) cy=(y) r="14" {}
                text x=(x) y=(y) { (sign) }
            }
        }
    }
}

/// The nearest violation of any invariant.
fn nearest(all: &[(&str, Reachability)]) -> Reachability {
    let rank = |reachability: &Reachability| match *reachability {
        Reachability::Violation(steps) | Reachability::ViolationWithin(steps) => (0, steps),
        Reachability::Unknown => (1, 0),
        Reachability::NoViolation => (2, 0),
    };
    all.iter().map(|(_, reachability)| *reachability).min_by_key(rank).unwrap_or(Reachability::NoViolation)
}
