//! Evaluates the steps of a specification on a concrete state.
//!
//! This lets tests check the production code against the same text that is proved. Every value is an integer:
//! a member of a sort is its index, a quorum is a bit set of nodes, and true is 1. A *point* is one tuple of
//! arguments of a function.
//!
//! Quantifiers range over the sizes given to [`World::new`]. An `Int` variable ranges over the counters that
//! nodes have voted, which suffices if it occurs only in `said`, the relation that records votes. Ghost
//! functions, which no step reads, are not stored, because their tables are large. The caller sets fixed
//! functions and parameters that are functions.

use std::collections::{BTreeMap, BTreeSet};

use crate::rules::{Argument, Assignment, Rules};
use crate::term::Term;

/// The functions that only the invariant and the goals read.
const GHOST_FUNCTIONS: [&str; 4] = ["before", "past", "earlier", "later"];

/// A concrete state of a specification.
#[derive(Clone, Debug)]
pub struct World<'r> {
    rules: &'r Rules,
    /// The number of members of each sort.
    sizes: Vec<(&'static str, i64)>,
    /// The nonzero values of each function, by their arguments.
    state: BTreeMap<&'r str, BTreeMap<Vec<i64>, i64>>,
}

type Bindings<'t> = Vec<(&'t str, i64)>;

impl<'r> World<'r> {
    /// Creates a state in which every function is 0 or false. The quorums are the majorities of the sort
    /// `Node`.
    pub fn new(rules: &'r Rules, sizes: &[(&'static str, usize)]) -> Self {
        let functions = rules.parameters.iter().filter(|symbol| !symbol.arguments.is_empty());
        let fixed = rules.fixed.iter().filter(|symbol| symbol.name != "member");
        let symbols = rules.state.iter().chain(fixed).chain(functions);
        let state = symbols.map(|symbol| (symbol.name.as_str(), BTreeMap::new())).collect();
        let sizes = sizes.iter().map(|&(sort, size)| (sort, i64::try_from(size).unwrap_or(i64::MAX)));
        Self { rules, sizes: sizes.collect(), state }
    }

    /// Checks that this is an initial state in which the axioms hold.
    pub fn begin(&self) -> Result<(), String> {
        for formula in self.rules.axioms.iter().map(|axiom| &axiom.formula).chain(&self.rules.start) {
            if self.evaluate(formula, &mut Vec::new())? == 0 {
                return Err(format!("the first state violates {formula}"));
            }
        }
        Ok(())
    }

    /// The value of a function at a point.
    pub fn value(&self, function: &str, point: &[i64]) -> i64 {
        self.state.get(function).and_then(|points| points.get(point)).copied().unwrap_or(0)
    }

    /// Sets a function's value at a point directly, without taking a step.
    pub fn set(&mut self, function: &str, point: &[i64], value: i64) {
        let Some(points) = self.state.get_mut(function) else { return };
        if value == 0 {
            points.remove(point);
        } else if let Some(known) = points.get_mut(point) {
            *known = value;
        } else {
            points.insert(point.to_vec(), value);
        }
    }

    /// The points of a function at which it is not 0.
    pub fn points(&self, function: &str) -> impl Iterator<Item = &[i64]> {
        self.state.get(function).into_iter().flat_map(|points| points.keys().map(Vec::as_slice))
    }

    /// Whether a defined predicate holds for these arguments.
    pub fn is(&self, definition: &str, arguments: &[i64]) -> Result<bool, String> {
        Ok(self.apply(definition, arguments)? != 0)
    }

    /// Takes a step. An error names the guard that forbids it.
    pub fn step(&mut self, action: &str, parameters: &[(&str, i64)]) -> Result<(), String> {
        let found = self.rules.actions.iter().find(|item| item.name == action);
        let found = found.ok_or_else(|| format!("there is no step `{action}`"))?;
        let mut bindings: Bindings<'_> = parameters.to_vec();
        let forbidden = |guard: &Term| format!("`{action}` {parameters:?} is forbidden by {guard}");
        let mut after = Vec::new();
        for guard in &found.guards {
            match guard.call() {
                Some(("after", [formula])) => after.push(formula),
                _ if self.evaluate(guard, &mut bindings)? != 0 => {}
                _ => return Err(forbidden(guard)),
            }
        }
        let mut changes = Vec::new();
        let rules = self.rules;
        for assignment in rules.assignments(&found.effects)? {
            self.effect(&assignment, &mut bindings, &mut changes)?;
        }
        let before = (!after.is_empty()).then(|| self.clone());
        for (function, point, value) in changes {
            self.set(function, &point, value);
        }
        for guard in after {
            if self.evaluate(guard, &mut bindings)? == 0 {
                if let Some(before) = before {
                    *self = before;
                }
                return Err(forbidden(guard));
            }
        }
        Ok(())
    }

    fn effect<'t>(
        &self,
        &Assignment { symbol, ref indices, value }: &Assignment<'t>,
        bindings: &mut Bindings<'t>,
        changes: &mut Vec<(&'t str, Vec<i64>, i64)>,
    ) -> Result<(), String> {
        if GHOST_FUNCTIONS.contains(&symbol.name.as_str()) {
            return Ok(());
        }
        let every = |argument: &Argument<'t>| match *argument {
            Argument::Every(variable) => Some(variable),
            Argument::Only(_) => None,
        };
        let variables: Vec<_> = indices.iter().filter_map(every).collect();
        let first = bindings.len();
        self.for_all(&variables, bindings, &mut |bindings| {
            let mut point = Vec::new();
            let mut next = first;
            for argument in indices {
                point.push(match argument {
                    Argument::Every(_) => bindings[next].1,
                    Argument::Only(term) => self.evaluate(term, bindings)?,
                });
                next += usize::from(every(argument).is_some());
            }
            changes.push((&symbol.name, point, self.evaluate(value, bindings)?));
            Ok(true)
        })?;
        Ok(())
    }

    /// Returns whether `call` is true for every assignment of these variables. Stops at the first false
    /// result.
    fn for_all<'t>(
        &self,
        variables: &[&'t str],
        bindings: &mut Bindings<'t>,
        call: &mut dyn FnMut(&mut Bindings<'t>) -> Result<bool, String>,
    ) -> Result<bool, String> {
        let Some((variable, rest)) = variables.split_first() else { return call(bindings) };
        for value in self.range(variable)? {
            bindings.push((variable, value));
            let holds = self.for_all(rest, bindings, call);
            bindings.pop();
            if !holds? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    fn range(&self, variable: &str) -> Result<Vec<i64>, String> {
        let size = |sort| {
            let known = self.sizes.iter().find(|(name, _)| *name == sort);
            known.map(|(_, size)| *size).ok_or_else(|| format!("`{variable}` has no range here"))
        };
        match self.rules.sort_of(variable)? {
            "Quorum" => {
                let nodes = size("Node")?;
                Ok((0..1_i64 << nodes).filter(|set| i64::from(set.count_ones()) * 2 > nodes).collect())
            }
            "Int" => {
                let counters: BTreeSet<i64> = self.points("said").map(|vote| vote[2]).collect();
                Ok(counters.into_iter().collect())
            }
            sort => Ok((0..size(sort)?).collect()),
        }
    }

    /// The value of a function or an abbreviation.
    pub fn apply(&self, name: &str, arguments: &[i64]) -> Result<i64, String> {
        if let Some(points) = self.state.get(name) {
            return Ok(points.get(arguments).copied().unwrap_or(0));
        }
        if name == "member"
            && let [node, quorum] = arguments
        {
            return Ok(quorum >> node & 1);
        }
        let definition = self.rules.definitions.iter().find(|item| item.name == name);
        let definition = definition.ok_or_else(|| format!("`{name}` is not known"))?;
        let mut bindings: Bindings<'_> =
            definition.variables.iter().map(String::as_str).zip(arguments.iter().copied()).collect();
        self.evaluate(&definition.body, &mut bindings)
    }

    fn evaluate<'t>(&self, term: &'t Term, bindings: &mut Bindings<'t>) -> Result<i64, String> {
        if let Some(word) = term.word() {
            if let Some((_, value)) = bindings.iter().rev().find(|(name, _)| *name == word) {
                return Ok(*value);
            }
            return match word {
                "true" => Ok(1),
                "false" => Ok(0),
                _ => word.trim_end_matches(".0").parse().or_else(|_| self.apply(word, &[])),
            };
        }
        let (name, terms) = term.call().ok_or_else(|| format!("this is not understood: {term}"))?;
        match (name, terms) {
            ("all" | "some", [Term::List(variables), body]) => {
                let variables: Vec<&str> = variables.iter().filter_map(Term::word).collect();
                let wanted = i64::from(name == "all");
                let same = self.for_all(&variables, bindings, &mut |bindings| {
                    Ok(self.evaluate(body, bindings)? == wanted)
                })?;
                return Ok(if same { wanted } else { 1 - wanted });
            }
            ("and" | "or", terms) => {
                let wanted = i64::from(name == "and");
                for term in terms {
                    if self.evaluate(term, bindings)? != wanted {
                        return Ok(1 - wanted);
                    }
                }
                return Ok(wanted);
            }
            ("=>", [condition, term]) => {
                return if self.evaluate(condition, bindings)? == 0 {
                    Ok(1)
                } else {
                    self.evaluate(term, bindings)
                };
            }
            ("ite", [condition, yes, no]) => {
                let chosen = if self.evaluate(condition, bindings)? != 0 { yes } else { no };
                return self.evaluate(chosen, bindings);
            }
            _ => {}
        }
        let values: Result<Vec<i64>, String> =
            terms.iter().map(|term| self.evaluate(term, bindings)).collect();
        Ok(match (name, values?.as_slice()) {
            ("not", [value]) => 1 - value,
            ("=", [left, right]) => i64::from(left == right),
            ("<", [left, right]) => i64::from(left < right),
            ("<=", [left, right]) => i64::from(left <= right),
            (">", [left, right]) => i64::from(left > right),
            (">=", [left, right]) => i64::from(left >= right),
            ("+", [left, right]) => left + right,
            ("-", [left, right]) => left - right,
            ("*", [left, right]) => left * right,
            (name, values) => self.apply(name, values)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_step_locks_the_node_and_cannot_repeat() {
        let rules = Rules::version_2().unwrap();
        let mut world = World::new(&rules, &[("Node", 3), ("Attempt", 2), ("Epoch", 1)]);
        let grant = [("A", 1), ("N", 2), ("V", 7), ("H", 9)];
        assert!(world.step("grant", &grant).unwrap_err().contains("(begun A)"));
        world.step("begin", &[("A", 1)]).unwrap();
        world.step("grant", &grant).unwrap();
        let point = |function| world.value(function, &[2]);
        assert_eq!([point("number"), point("high"), point("locked"), point("key")], [7, 9, 1, 1]);
        assert_eq!(world.points("said").collect::<Vec<_>>(), [[1, 2, 7, 0]]);
        assert!(world.is("won", &[1, 7, 0, 0b100]).unwrap());
        assert!(!world.is("won", &[1, 7, 0, 0b110]).unwrap());
        assert!(world.step("grant", &grant).unwrap_err().contains("(not (locked N))"));
    }

    #[test]
    fn a_failed_after_guard_leaves_the_state_unchanged() {
        let rules = Rules::version_2().unwrap();
        let mut world = World::new(&rules, &[("Node", 3), ("Attempt", 1), ("Epoch", 1)]);
        world.step("begin", &[("A", 0)]).unwrap();
        for node in [0, 1] {
            world.step("grant", &[("A", 0), ("N", node), ("V", 1), ("H", 9)]).unwrap();
        }
        let lost = |node| [("A", 0), ("N", node), ("V", 0), ("H", 0), ("L", 0)];
        world.step("wipe", &lost(2)).unwrap();
        world.step("wipe", &lost(1)).unwrap();
        let last = world.step("wipe", &lost(0)).unwrap_err();
        assert!(last.contains("not-all-lost"), "{last}");
        assert_eq!([0, 1].map(|node| world.value("empty", &[node])), [0, 1]);
        world.set("lost", &[1], 0);
        world.step("distrust", &lost(0)).unwrap();
    }

    #[test]
    fn no_step_reads_a_ghost_function() {
        let is_ghost = |term: &Term| term.mentions(&|word| GHOST_FUNCTIONS.contains(&word));
        for rules in [Rules::version_2().unwrap(), Rules::exclusion().unwrap(), Rules::seats().unwrap()] {
            // `finality` may read ghost functions, because it states a goal.
            assert!(rules.definitions.iter().all(|item| item.name == "finality" || !is_ghost(&item.body)));
            for action in &rules.actions {
                let changes_stored_state = |effect: &&Term| {
                    let left = effect.call().map(|(_, terms)| &terms[0]);
                    !left.is_some_and(is_ghost)
                };
                let read = action.guards.iter().chain(action.effects.iter().filter(changes_stored_state));
                assert!(!read.into_iter().any(is_ghost), "{}", action.name);
            }
        }
    }
}
