//! One concrete state, in which the steps of a description happen one by one.
//!
//! The same text that is proved is evaluated here, so that a run of the shipped code can be held to
//! it. Everything is a whole number: the members of a sort by their index, a quorum by the set of its
//! nodes (bit n: node n), true is 1. Quantifiers range over the members that the world is told of;
//! over `Int` they range over the numbers that any node has told, which is enough where they occur
//! in `said` alone. What only the invariant reads is not kept (`UNKEPT`): the steps do not depend on
//! it, and its tables are large. The caller sets fixed functions and parameters that are functions.

use std::collections::{BTreeMap, BTreeSet};

use crate::rules::{Argument, Assignment, Rules};
use crate::term::Term;

/// What no step reads: it is for the invariant and the goals.
const UNKEPT: [&str; 4] = ["before", "past", "earlier", "later"];

/// A state.
#[derive(Clone, Debug)]
pub struct World<'r> {
    rules: &'r Rules,
    /// The number of members of each sort.
    sizes: Vec<(&'static str, i64)>,
    /// For each function its points that are not 0.
    state: BTreeMap<&'r str, BTreeMap<Vec<i64>, i64>>,
}

type Bound<'t> = Vec<(&'t str, i64)>;

impl<'r> World<'r> {
    /// Everything is 0 or false. The quorums are the majorities of the sort `Node`.
    pub fn new(rules: &'r Rules, sizes: &[(&'static str, usize)]) -> Self {
        let functions = rules.parameters.iter().filter(|symbol| !symbol.arguments.is_empty());
        let fixed = rules.fixed.iter().filter(|symbol| symbol.name != "member");
        let symbols = rules.state.iter().chain(fixed).chain(functions);
        let state = symbols.map(|symbol| (symbol.name.as_str(), BTreeMap::new())).collect();
        let sizes = sizes.iter().map(|&(sort, size)| (sort, i64::try_from(size).unwrap_or(i64::MAX)));
        Self { rules, sizes: sizes.collect(), state }
    }

    /// Checks that this is a first state in which the axioms hold.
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

    /// Sets it, as no step does.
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

    /// Whether an abbreviation of the description is true of these arguments.
    pub fn is(&self, definition: &str, arguments: &[i64]) -> Result<bool, String> {
        Ok(self.apply(definition, arguments)? != 0)
    }

    /// Does a step. An error names the guard that forbids it.
    pub fn step(&mut self, action: &str, parameters: &[(&str, i64)]) -> Result<(), String> {
        let found = self.rules.actions.iter().find(|one| one.name == action);
        let found = found.ok_or_else(|| format!("there is no step `{action}`"))?;
        let mut bound: Bound<'_> = parameters.to_vec();
        let forbidden = |guard: &Term| format!("`{action}` {parameters:?} is forbidden by {guard}");
        let mut after = Vec::new();
        for guard in &found.guards {
            match guard.call() {
                Some(("after", [formula])) => after.push(formula),
                _ if self.evaluate(guard, &mut bound)? != 0 => {}
                _ => return Err(forbidden(guard)),
            }
        }
        let mut changes = Vec::new();
        let rules = self.rules;
        for assignment in rules.assignments(&found.effects)? {
            self.effect(&assignment, &mut bound, &mut changes)?;
        }
        let before = (!after.is_empty()).then(|| self.clone());
        for (function, point, value) in changes {
            self.set(function, &point, value);
        }
        for guard in after {
            if self.evaluate(guard, &mut bound)? == 0 {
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
        &Assignment { symbol, ref place, value }: &Assignment<'t>,
        bound: &mut Bound<'t>,
        changes: &mut Vec<(&'t str, Vec<i64>, i64)>,
    ) -> Result<(), String> {
        if UNKEPT.contains(&symbol.name.as_str()) {
            return Ok(());
        }
        let every = |argument: &Argument<'t>| match *argument {
            Argument::Every(variable) => Some(variable),
            Argument::Only(_) => None,
        };
        let variables: Vec<_> = place.iter().filter_map(every).collect();
        let first = bound.len();
        self.each(&variables, bound, &mut |bound| {
            let (mut point, mut next) = (Vec::new(), first);
            for argument in place {
                point.push(match argument {
                    Argument::Every(_) => bound[next].1,
                    Argument::Only(term) => self.evaluate(term, bound)?,
                });
                next += usize::from(every(argument).is_some());
            }
            changes.push((&symbol.name, point, self.evaluate(value, bound)?));
            Ok(true)
        })?;
        Ok(())
    }

    /// Calls with every value of these variables while it is answered `true`; says whether it
    /// always was.
    fn each<'t>(
        &self,
        variables: &[&'t str],
        bound: &mut Bound<'t>,
        call: &mut dyn FnMut(&mut Bound<'t>) -> Result<bool, String>,
    ) -> Result<bool, String> {
        let Some((variable, rest)) = variables.split_first() else { return call(bound) };
        for value in self.range(variable)? {
            bound.push((variable, value));
            let go_on = self.each(rest, bound, call);
            bound.pop();
            if !go_on? {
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
                let told: BTreeSet<i64> = self.points("said").map(|said| said[2]).collect();
                Ok(told.into_iter().collect())
            }
            sort => Ok((0..size(sort)?).collect()),
        }
    }

    /// The value of a function or an abbreviation.
    pub fn apply(&self, name: &str, arguments: &[i64]) -> Result<i64, String> {
        if let Some(points) = self.state.get(name) {
            return Ok(points.get(arguments).copied().unwrap_or(0));
        }
        if let ("member", [node, quorum]) = (name, arguments) {
            return Ok(quorum >> node & 1);
        }
        let definition = self.rules.definitions.iter().find(|one| one.name == name);
        let definition = definition.ok_or_else(|| format!("`{name}` is not known"))?;
        let mut bound: Bound<'_> =
            definition.variables.iter().map(String::as_str).zip(arguments.iter().copied()).collect();
        self.evaluate(&definition.body, &mut bound)
    }

    fn evaluate<'t>(&self, term: &'t Term, bound: &mut Bound<'t>) -> Result<i64, String> {
        if let Some(word) = term.word() {
            if let Some((_, value)) = bound.iter().rev().find(|(name, _)| *name == word) {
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
                let same =
                    self.each(&variables, bound, &mut |bound| Ok(self.evaluate(body, bound)? == wanted))?;
                return Ok(if same { wanted } else { 1 - wanted });
            }
            ("and" | "or", terms) => {
                let wanted = i64::from(name == "and");
                for term in terms {
                    if self.evaluate(term, bound)? != wanted {
                        return Ok(1 - wanted);
                    }
                }
                return Ok(wanted);
            }
            ("=>", [condition, term]) => {
                return if self.evaluate(condition, bound)? == 0 {
                    Ok(1)
                } else {
                    self.evaluate(term, bound)
                };
            }
            ("ite", [condition, yes, no]) => {
                let chosen = if self.evaluate(condition, bound)? != 0 { yes } else { no };
                return self.evaluate(chosen, bound);
            }
            _ => {}
        }
        let values: Result<Vec<i64>, String> = terms.iter().map(|term| self.evaluate(term, bound)).collect();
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
    fn a_grant_of_the_description_happens_once() {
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
    fn a_guard_of_the_state_after_forbids_and_changes_nothing() {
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
    fn no_step_reads_what_is_not_kept() {
        let unkept = |term: &Term| term.mentions(&|word| UNKEPT.contains(&word));
        for rules in [Rules::version_2().unwrap(), Rules::exclusion().unwrap(), Rules::seats().unwrap()] {
            // `finality` is a goal.
            assert!(rules.definitions.iter().all(|one| one.name == "finality" || !unkept(&one.body)));
            for action in &rules.actions {
                let changes_kept = |effect: &&Term| {
                    let left = effect.call().map(|(_, terms)| &terms[0]);
                    !left.is_some_and(unkept)
                };
                let read = action.guards.iter().chain(action.effects.iter().filter(changes_kept));
                assert!(!read.into_iter().any(unkept), "{}", action.name);
            }
        }
    }
}
