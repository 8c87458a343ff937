//! Executions of a finite instance of the rules, as SMT-LIB 2.
//!
//! A schedule fixes the order of the steps and the nodes, owners, rounds and runs that they involve. The
//! solver chooses everything else. Quantifiers are expanded over the constants of the `cast` entry, so the
//! formula is decidable, and a model of it is an execution from the initial state.

use std::collections::BTreeMap;

use crate::obligation::Obligation;
use crate::rules::{Action, Argument, Assignment, Rules, Schedule, Sort, Symbol};
use crate::term::Term;

/// The values of variables and parameters.
type Bindings = BTreeMap<String, String>;

impl Rules {
    /// Asks whether the schedule can run and end in its outcome; `sat` means that it can.
    ///
    /// A step has one argument for each parameter that its action mentions, in the order of
    /// declaration, provided that `cast` lists the parameter's sort. A list as an argument repeats
    /// the step for each element.
    pub fn execution(&self, name: &str, schedule: &Schedule) -> Result<Obligation, String> {
        let cast = self
            .cast
            .iter()
            .map(|sort| schedule.cast.iter().find(|own| own.name == sort.name).unwrap_or(sort));
        let mut run =
            Execution { rules: self, cast: cast.collect(), names: Bindings::new(), text: String::new() };
        run.begin()?;
        let mut steps = Vec::new();
        schedule.steps.iter().try_for_each(|step| self.expand(step, &mut steps))?;
        for (index, step) in steps.iter().enumerate() {
            run.step(index + 1, step)?;
        }
        run.assert(&schedule.outcome, &Bindings::new())?;
        Ok(Obligation { part: "schedule".into(), about: name.into(), text: run.text + "(check-sat)\n" })
    }

    /// Replaces phrases and lists of arguments with single steps.
    fn expand(&self, step: &Term, into: &mut Vec<Term>) -> Result<(), String> {
        let (name, arguments) = step.call().ok_or_else(|| format!("`{step}` is not a step"))?;
        if let Some(phrase) = self.phrases.iter().find(|phrase| phrase.name == name) {
            if phrase.variables.len() != arguments.len() {
                return Err(format!("`{step}` needs {} arguments", phrase.variables.len()));
            }
            for mut inner in phrase.steps.iter().cloned() {
                for (variable, argument) in phrase.variables.iter().zip(arguments) {
                    inner.replace(&Term::Word(variable.clone()), argument);
                }
                self.expand(&inner, into)?;
            }
        } else if let Some(list @ Term::List(elements)) = arguments.iter().find(|item| item.word().is_none())
        {
            for element in elements {
                let mut single = step.clone();
                single.replace(list, element);
                self.expand(&single, into)?;
            }
        } else {
            into.push(step.clone());
        }
        Ok(())
    }
}

struct Execution<'r> {
    rules: &'r Rules,
    cast: Vec<&'r Sort>,
    /// The current names of the state's functions and of the step's parameters.
    names: Bindings,
    text: String,
}

impl Execution<'_> {
    fn begin(&mut self) -> Result<(), String> {
        let rules = self.rules;
        self.text += "(set-logic ALL)\n";
        for sort in &self.cast {
            self.text += &format!("(declare-datatype {} (({})))\n", sort.name, sort.variables.join(") ("));
        }
        rules.fixed.iter().chain(&rules.state).for_each(|symbol| self.declare_version(symbol, 0));
        // Derive each quorum's members from its name: `xy` consists of the nodes `x` and `y`.
        for point in self.points(&["Node", "Quorum"])? {
            let is_member = point[1].contains(&point[0]);
            self.text += &format!("(assert (= (member@0 {}) {is_member}))\n", point.join(" "));
        }
        let axioms = rules.axioms.iter().map(|axiom| &axiom.formula);
        axioms
            .chain(&rules.start)
            .chain(&rules.setting)
            .try_for_each(|fact| self.assert(fact, &Bindings::new()))
    }

    fn step(&mut self, index: usize, step: &Term) -> Result<(), String> {
        let rules = self.rules;
        let (name, arguments) = step.call().ok_or_else(|| format!("`{step}` is not a step"))?;
        let action = rules.actions.iter().find(|action| action.name == name);
        let action = action.ok_or_else(|| format!("there is no step `{name}`"))?;
        self.text += &format!("; {index}: {step}\n");
        let (given, chosen): (Vec<_>, Vec<_>) = parameters(rules, action).partition(|parameter| {
            parameter.arguments.is_empty() && self.cast.iter().any(|sort| sort.name == parameter.result)
        });
        if given.len() != arguments.len() {
            return Err(format!("`{step}` needs {} arguments", given.len()));
        }
        for (parameter, argument) in given.iter().zip(arguments) {
            self.names.insert(parameter.name.clone(), argument.to_string());
        }
        chosen.into_iter().for_each(|parameter| self.declare_version(parameter, index));
        let limits = rules.during.iter().filter(|(step, _)| step == name).map(|(_, limit)| limit);
        action.guards.iter().chain(limits).try_for_each(|guard| self.assert(guard, &Bindings::new()))?;

        // Compute all new values before assigning any, because they refer to the state before the step.
        let assignments = rules.assignments(&action.effects)?;
        let values: Vec<_> = assignments.iter().map(|item| self.effect(item)).collect::<Result<_, _>>()?;
        for (Assignment { symbol, .. }, values) in assignments.iter().zip(values) {
            self.declare_version(symbol, index);
            for (point, value) in self.points(&symbol.arguments)?.iter().zip(values) {
                self.text += &format!("(assert (= {} {value}))\n", self.call(&symbol.name, point));
            }
        }
        Ok(())
    }

    /// The new value of the assigned function at every point.
    fn effect(&self, Assignment { symbol, indices, value }: &Assignment<'_>) -> Result<Vec<String>, String> {
        let at = |point: Vec<String>| {
            let mut bindings = Bindings::new();
            let mut condition = String::new();
            for (argument, constant) in indices.iter().zip(&point) {
                match *argument {
                    Argument::Every(variable) => drop(bindings.insert(variable.into(), constant.clone())),
                    Argument::Only(term) => {
                        condition += &format!(" (= {} {constant})", self.write(term, &bindings)?)
                    }
                }
            }
            let new = self.write(value, &bindings)?;
            let old = self.call(&symbol.name, &point);
            Ok(format!("(ite (and true{condition}) {new} {old})"))
        };
        self.points(&symbol.arguments)?.into_iter().map(at).collect()
    }

    /// Declares a new version of a function.
    fn declare_version(&mut self, symbol: &Symbol, index: usize) {
        let name = format!("{}@{index}", symbol.name);
        self.text += &format!("(declare-fun {name} ({}) {})\n", symbol.arguments.join(" "), symbol.result);
        self.names.insert(symbol.name.clone(), name);
    }

    fn assert(&mut self, formula: &Term, bindings: &Bindings) -> Result<(), String> {
        self.text += &format!("(assert {})\n", self.write(formula, bindings)?);
        Ok(())
    }

    /// Every combination of constants of these sorts.
    fn points(&self, sorts: &[impl AsRef<str>]) -> Result<Vec<Vec<String>>, String> {
        sorts.iter().map(AsRef::as_ref).try_fold(vec![Vec::new()], |points, name| {
            let sort = self.cast.iter().find(|sort| sort.name == name);
            let constants = &sort.ok_or_else(|| format!("the cast has no `{name}`"))?.variables;
            let append = |point: &Vec<String>, last: &String| point.iter().chain([last]).cloned().collect();
            Ok(points.iter().flat_map(|point| constants.iter().map(|last| append(point, last))).collect())
        })
    }

    fn call(&self, name: &str, arguments: &[String]) -> String {
        let name = self.names.get(name).map_or(name, String::as_str);
        if arguments.is_empty() { name.into() } else { format!("({name} {})", arguments.join(" ")) }
    }

    /// Writes a term as SMT-LIB, with its quantifiers and abbreviations expanded.
    fn write(&self, term: &Term, bindings: &Bindings) -> Result<String, String> {
        let call = term.word().map(|word| (word, &[][..])).or(term.call());
        let (name, terms) = call.ok_or_else(|| format!("this is not understood: {term}"))?;
        if let Some(value) = bindings.get(name) {
            return Ok(value.clone());
        }
        if matches!(name, "all" | "some")
            && let [Term::List(variables), body] = terms
        {
            let variables: Vec<_> = variables.iter().map(Term::to_string).collect();
            let sorts: Vec<_> =
                variables.iter().map(|item| self.rules.sort_of(item)).collect::<Result<_, _>>()?;
            let cases = self.points(&sorts)?.into_iter().map(|point| {
                let mut bindings = bindings.clone();
                bindings.extend(variables.iter().cloned().zip(point));
                self.write(body, &bindings)
            });
            let cases: Vec<_> = cases.collect::<Result<_, _>>()?;
            return Ok(self.call(if name == "all" { "and" } else { "or" }, &cases));
        }
        let arguments: Vec<_> =
            terms.iter().map(|term| self.write(term, bindings)).collect::<Result<_, _>>()?;
        match self.rules.definitions.iter().find(|definition| definition.name == name) {
            Some(definition) => {
                self.write(&definition.body, &definition.variables.iter().cloned().zip(arguments).collect())
            }
            None => Ok(self.call(name, &arguments)),
        }
    }
}

fn parameters<'r>(rules: &'r Rules, action: &'r Action) -> impl Iterator<Item = &'r Symbol> {
    rules.parameters.iter().filter(|parameter| {
        action.guards.iter().chain(&action.effects).any(|term| term.mentions(&|word| word == parameter.name))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn execution(steps: &str) -> Result<String, String> {
        let rules = Rules::parse(&format!(
            "(sorts (Node n) (Quorum q)) (fixed (member Node Quorum Bool)) (state (on Node Bool))
             (parameters (N Node)) (action flip \"\" (when (not (on N))) (then (set (on N) true)))
             (cast (Node x y) (Quorum xy)) (phrase (each N) (flip N))
             (example lit \"\" (all (n) (on n)) {steps})"
        ))?;
        Ok(rules.execution("lit", &rules.examples[0].1)?.text)
    }

    #[test]
    fn each_step_reads_the_state_that_the_previous_step_left() {
        let text = execution("(each (x y))").unwrap();
        let end = "; 2: (flip y)\n(assert (not (on@1 y)))\n(declare-fun on@2 (Node) Bool)\n\
            (assert (= (on@2 x) (ite (and true (= y x)) true (on@1 x))))\n\
            (assert (= (on@2 y) (ite (and true (= y y)) true (on@1 y))))\n\
            (assert (and (on@2 x) (on@2 y)))\n(check-sat)\n";
        assert!(text.ends_with(end), "{text}");
    }

    #[test]
    fn a_malformed_step_is_refused() {
        for steps in ["(flip)", "(flip x y)", "(each)", "(turn x)", "flip"] {
            assert!(execution(steps).is_err(), "{steps}");
        }
    }
}
