//! The part of a trace page that shows where each step leads: the marks, and the graph of nearby states.

use std::sync::Arc;

use maud::{Markup, html};
use redfence_model::check::{AnyModel, AnyState, Reachability, StateGraph, System, Trace};
use redfence_model::report::group_thousands;
use redfence_model::scenario::Verdict;
use redfence_model::trace::{Choice, choices, follow};

use super::super::error::PageError;
use super::super::graphs::Graphs;
use super::super::selection::{self, SelectedTrace, format_path};

/// The scenarios on which the browser opens: without fencing, and with it.
pub(in super::super) const SMALL_PAIR: [&str; 2] = ["s10-pause-one-node", "s10-pause-one-node-repaired"];

/// The drawing's columns: the previous state, the current one, and those after one and two steps.
const COLUMNS: [usize; 4] = [18, 72, 160, 272];
const ROW_HEIGHT: usize = 28;
const MAX_ROWS: usize = 16;

/// The current state of a trace, and what is known about its future.
pub(super) struct Position<'a> {
    selected: &'a SelectedTrace,
    at: usize,
    model: AnyModel,
    previous: Option<AnyState>,
    current: AnyState,
    /// The state after each enabled action.
    successors: Vec<AnyState>,
    /// `None` during the search.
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
    pub(super) fn new(selected: &'a SelectedTrace, at: usize, graphs: &Graphs) -> Self {
        let model = selected.scenario.model();
        let replayed = Trace::replay(&model, &selected.path[..at]);
        let current = replayed.last_state().clone();
        let previous = std::iter::once(&replayed.start).chain(replayed.steps.iter().map(|(_, state)| state));
        let previous = previous.take(at).last().cloned();
        let graph = graphs.after(&selected.scenario, &current);
        Self { selected, at, successors: successors(&model, &current), model, previous, current, graph }
    }

    /// On the small pair, says what to do and links to the other scenario.
    pub(super) fn introduction(&self) -> Result<Markup, PageError> {
        let scenario = &self.selected.scenario;
        let Some(side) = SMALL_PAIR.iter().position(|name| *name == scenario.name) else {
            return Ok(html! {});
        };
        let other = selection::scenario(SMALL_PAIR[1 - side])?;
        let steps = format_path(&follow(scenario, &self.selected.path[..self.at], &other)?);
        let is_lost = !self.selected.trace.moment(self.at).violated.is_empty();
        let (text, link) = match side {
            0 if is_lost => ("These steps have lost one of the updates.", "Take the same steps with fencing"),
            0 => ("Choose the steps that lose one of the updates.", "Take the same steps with fencing"),
            _ => (
                "The value now rejects a token below the largest that it has seen. A rejected client knows that it \
                 must try again, so the value can end at 1 although no acknowledged update is lost.",
                "Take the same steps without fencing",
            ),
        };
        Ok(html! {
            p { "A and B each add 1 to a value under the lock, and one of them may pause. Each asks for the lock "
                "only once, and gives up if it is taken. " (text) }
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
    pub(super) fn summary(&self) -> Markup {
        html! {
            p class="reachability" role="status" data-pending[self.graph.is_none()] {
                "From here: " (self.marks(&self.current, &[]))
                @if let Some(graph) = &self.graph { small { " (" (group_thousands(graph.states() as u64)) " states searched)" } }
                @if self.graph.as_ref().is_some_and(|graph| !graph.is_complete_after(&self.current)) {
                    " " small { a href="/states" { "Browse a smaller scenario completely" } }
                    (self.known_verdicts())
                    (self.known_traces())
                }
            }
        }
    }

    /// The invariants that hold in the scenario's complete search, which is too large for a page.
    fn known_verdicts(&self) -> Markup {
        let scenario = &self.selected.scenario;
        let holding = scenario.expect.iter().filter(|expect| expect.verdict == Verdict::Holds);
        let names: Vec<_> = holding.map(|expect| expect.property.name()).collect();
        html! {
            @if let Some(states) = scenario.states.filter(|_| !names.is_empty()) {
                br; small {
                    "The recorded, complete search of " (group_thousands(states)) " states found no violation of "
                    (names.join(", ")) "."
                }
            }
        }
    }

    /// Links to the scenario's counterexamples, which a search that was cut short may not reach.
    fn known_traces(&self) -> Markup {
        let scenario = &self.selected.scenario;
        let violated = scenario.expect.iter().filter(|expect| expect.verdict == Verdict::Violated);
        let others =
            violated.map(|expect| expect.property).filter(|it| Some(*it) != self.selected.property());
        html! {
            @for property in others {
                br; small { a href=(format!("/trace/{}/{}?at=0", scenario.name, property.name())) {
                    "Start on the shortest trace that violates " (property.name())
                } }
            }
        }
    }

    /// What can follow this action.
    pub(super) fn marks_after(&self, action: usize) -> Markup {
        self.marks(&self.successors[action], &[action])
    }

    /// `actions` lead from the current state to `state`. The mark of a violation plays the way there.
    fn marks(&self, state: &AnyState, actions: &[usize]) -> Markup {
        let Some(graph) = &self.graph else {
            return html! { span class="verdict unknown" { "searching\u{2026}" } };
        };
        let mut all = graph.reachability(state);
        for (name, reachability) in &mut all {
            if let (Reachability::Unknown, Some(way)) = (*reachability, self.way_along_trace(actions, name)) {
                *reachability = Reachability::ViolationWithin(way.len());
            }
        }
        let play = |name: &str| {
            let shortest = graph.shortest_way(&self.model, state, name);
            let way = shortest.or_else(|| self.way_along_trace(actions, name)).unwrap_or_default();
            format!("{}&play", self.selected.continued(self.at, &[actions, &way].concat()))
        };
        html! {
            @for (name, reachability) in &all { @match reachability {
                Reachability::Violation(0) => span class="verdict violated" { (name) " violated" },
                Reachability::Violation(steps) | Reachability::ViolationWithin(steps) => {
                    a class="verdict violated" href=(play(name)) title="Play the shortest way there" {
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

    /// The trace's own steps to a violation, if it continues with `actions` and has one.
    fn way_along_trace(&self, actions: &[usize], invariant: &str) -> Option<Vec<usize>> {
        let rest = self.selected.path[self.at..].strip_prefix(actions)?;
        let start = self.at + actions.len();
        let is_violated = |steps: &usize| {
            self.selected.trace.moment(start + steps).violated.iter().any(|name| *name == invariant)
        };
        (0..=rest.len()).find(is_violated).map(|steps| rest[..steps].to_vec())
    }

    /// Draws the previous state, the current one, and those within two steps. Equal states are drawn once.
    pub(super) fn drawing(&self, possible: &[Choice]) -> Result<Markup, PageError> {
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
                "after one and two steps. A number counts the steps to a violation. \u{2717} marks a violation, "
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
        if let Some(state) = self.previous.clone() {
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
                choices(&selected.scenario, &path)?.iter().zip(successors(&self.model, state))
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

    fn vertex(&self, vertex: &Vertex, (x, y): (usize, usize)) -> Markup {
        let reachability = self.graph.as_ref().map(|graph| nearest(&graph.reachability(&vertex.state)));
        let (class, sign) = match reachability.unwrap_or(Reachability::Unknown) {
            Reachability::Violation(0) => ("violated", "\u{2717}".to_owned()),
            Reachability::Violation(steps) | Reachability::ViolationWithin(steps) => {
                ("violated", steps.to_string())
            }
            Reachability::NoViolation => ("holds", "\u{2713}".to_owned()),
            Reachability::Unknown => ("unknown", "?".to_owned()),
        };
        html! {
            a href=(vertex.url) class=(class) aria-current=[(vertex.column == 1).then_some("step")] {
                title { (vertex.title) }
                circle cx=(x) cy=(y) r="12" {}
                text x=(x) y=(y) { (sign) }
            }
        }
    }
}

fn successors(model: &AnyModel, state: &AnyState) -> Vec<AnyState> {
    let mut enabled = Vec::new();
    model.enabled(state, &mut enabled);
    enabled.into_iter().map(|(_, next)| next).collect()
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
