//! Generates the proof obligations as SMT-LIB 2.
//!
//! An invariant is inductive if it holds initially and every step preserves it. For each conjunct and step,
//! the solver searches for a state that satisfies the invariant and the step's guards, and whose successor
//! violates the conjunct. The result must be `unsat`. Functions of the successor state are primed, as in
//! `|name'|`.

use std::collections::BTreeSet;
use std::fmt::Write;

use crate::rules::{Action, Argument, Assignment, Claim, Rules, Symbol};
use crate::term::Term;

/// The [`Obligation::part`] of the obligations that the invariant holds in the initial state.
pub const FIRST_STATE: &str = "first-state";

/// A query for a solver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Obligation {
    /// [`FIRST_STATE`], `lemma`, `goal`, `possible`, or the name of the step.
    pub part: String,
    /// The name of the conjunct, lemma, goal or state that is checked.
    pub about: String,
    /// The SMT-LIB 2 text.
    pub text: String,
}

impl Obligation {
    /// The name of the file for this obligation.
    pub fn file_name(&self) -> String {
        format!("{}-{}.smt2", self.part, self.about)
    }
}

impl Rules {
    /// The obligations that together prove the goals. Each must be `unsat`.
    pub fn obligations(&self) -> Result<Vec<Obligation>, String> {
        let writer = SmtWriter { rules: self, changed: BTreeSet::new() };
        let mut all = Vec::new();
        let preamble = writer.preamble()?;
        for conjunct in &self.conjuncts {
            let mut text = preamble.clone();
            for formula in &self.start {
                writeln!(text, "(assert {})", writer.before(formula)?).map_err(format_error)?;
            }
            all.push(conjunct.obligation(FIRST_STATE, text, &writer.before(&conjunct.formula)?));
        }
        for (index, lemma) in self.lemmas.iter().enumerate() {
            let premises = writer.premises(lemma, &self.lemmas[..index])?;
            all.push(lemma.obligation(
                "lemma",
                format!("{preamble}{premises}"),
                &writer.before(&lemma.formula)?,
            ));
        }
        for goal in &self.goals {
            let premises = writer.premises(goal, &self.lemmas)?;
            all.push(goal.obligation(
                "goal",
                format!("{preamble}{premises}"),
                &writer.before(&goal.formula)?,
            ));
        }
        let premises = self.conjuncts.iter().map(|conjunct| writer.premises(conjunct, &self.lemmas));
        let premises: Vec<_> = premises.collect::<Result<_, _>>()?;
        for action in &self.actions {
            let (step, writer) = self.step(action)?;
            for (conjunct, premises) in self.conjuncts.iter().zip(&premises) {
                let text = format!("{preamble}{premises}{step}");
                all.push(conjunct.obligation(&action.name, text, &writer.after(&conjunct.formula)?));
            }
        }
        Ok(all)
    }

    /// The vacuity checks, each of which must be `sat`: an initial state exists, and the invariant allows
    /// every step and every state that the rules list as `possible`.
    pub fn possibilities(&self) -> Result<Vec<Obligation>, String> {
        let writer = SmtWriter { rules: self, changed: BTreeSet::new() };
        let preamble = writer.preamble()?;
        let mut start = preamble.clone();
        for formula in &self.start {
            writeln!(start, "(assert {})", writer.before(formula)?).map_err(format_error)?;
        }
        let possible = |about: &str, text: String| Obligation {
            part: "possible".into(),
            about: about.into(),
            text: text + "(check-sat)\n",
        };
        let mut all = vec![possible(FIRST_STATE, start)];
        let invariant = writer.assume(&self.conjuncts)?;
        for action in &self.actions {
            all.push(possible(&action.name, format!("{preamble}{invariant}{}", self.step(action)?.0)));
        }
        for state in &self.possible {
            let formula = writer.before(&state.formula)?;
            all.push(possible(
                &state.name,
                format!("{preamble}{invariant}; {}\n(assert {formula})\n", state.words),
            ));
        }
        Ok(all)
    }

    /// The guards of a step, and the state after it.
    fn step<'r>(&'r self, action: &Action) -> Result<(String, SmtWriter<'r>), String> {
        let mut writer = SmtWriter { rules: self, changed: BTreeSet::new() };
        let mut text = format!("; {}: {}\n", action.name, action.words);
        for parameter in &self.parameters {
            text += &declaration(parameter);
        }
        for assignment in self.assignments(&action.effects)? {
            let name = &assignment.symbol.name;
            text += &writer.effect(&assignment)?;
            if !writer.changed.insert(name.clone()) {
                return Err(format!("`{}` changes `{name}` twice", action.name));
            }
        }
        for definition in &self.definitions {
            if definition.body.mentions(&|word| writer.changed.contains(word)) {
                let body = writer.after(&definition.body)?;
                text += &writer.define(
                    &primed(&definition.name),
                    &definition.variables,
                    &definition.result,
                    &body,
                )?;
                writer.changed.insert(definition.name.clone());
            }
        }
        for guard in &action.guards {
            writeln!(text, "(assert {})", writer.before(guard)?).map_err(format_error)?;
        }
        Ok((text, writer))
    }
}

impl Claim {
    fn obligation(&self, part: &str, mut text: String, formula: &str) -> Obligation {
        text += &format!("; not {}: {}\n(assert (not {formula}))\n(check-sat)\n", self.name, self.words);
        Obligation { part: part.into(), about: self.name.clone(), text }
    }
}

/// Writes formulas of the state before a step and of the state after it.
struct SmtWriter<'r> {
    rules: &'r Rules,
    /// The functions and abbreviations that the step changes.
    changed: BTreeSet<String>,
}

impl SmtWriter<'_> {
    /// Declares the sorts, functions, axioms and abbreviations.
    fn preamble(&self) -> Result<String, String> {
        let rules = self.rules;
        let mut text = String::from("(set-logic ALL)\n");
        for sort in rules.sorts.iter().filter(|sort| !matches!(sort.name.as_str(), "Int" | "Real")) {
            text += &format!("(declare-sort {} 0)\n", sort.name);
        }
        for symbol in rules.fixed.iter().chain(&rules.state) {
            text += &declaration(symbol);
        }
        for axiom in &rules.axioms {
            text += &format!("; {}\n(assert {})\n", axiom.words, self.before(&axiom.formula)?);
        }
        for definition in &rules.definitions {
            let body = self.before(&definition.body)?;
            text += &self.define(&definition.name, &definition.variables, &definition.result, &body)?;
        }
        Ok(text)
    }

    /// What a claim may assume of the state before a step: the invariant, or the facts that it names.
    fn premises(&self, claim: &Claim, lemmas: &[Claim]) -> Result<String, String> {
        let Rules { conjuncts, uses, .. } = self.rules;
        let Some((_, names)) = uses.iter().find(|(name, _)| *name == claim.name) else {
            return self.assume(conjuncts);
        };
        let named = names.iter().map(|name| {
            let fact = conjuncts.iter().chain(lemmas).find(|fact| fact.name == *name);
            fact.ok_or_else(|| {
                format!("`{}` uses `{name}`, which is no conjunct or earlier lemma", claim.name)
            })
        });
        let own = conjuncts.iter().filter(|conjunct| conjunct.name == claim.name);
        self.assume(own.chain(named.collect::<Result<Vec<_>, _>>()?))
    }

    fn assume<'c>(&self, claims: impl IntoIterator<Item = &'c Claim>) -> Result<String, String> {
        let assert =
            |claim: &Claim| Ok(format!("(assert {}) ; {}\n", self.before(&claim.formula)?, claim.name));
        claims.into_iter().map(assert).collect()
    }

    fn define(&self, name: &str, variables: &[String], result: &str, body: &str) -> Result<String, String> {
        Ok(format!("(define-fun {name} {} {result} {body})\n", self.binder(variables)?))
    }

    /// Defines the assigned function in the state after the step.
    fn effect(&self, Assignment { symbol, indices, value }: &Assignment<'_>) -> Result<String, String> {
        let mut binder = String::new();
        let mut condition = String::new();
        let mut arguments = String::new();
        for (index, (argument, sort)) in indices.iter().zip(&symbol.arguments).enumerate() {
            let variable = match *argument {
                Argument::Every(variable) => variable.to_owned(),
                Argument::Only(point) => {
                    condition += &format!("(= x{index} {}) ", self.before(point)?);
                    format!("x{index}")
                }
            };
            binder += &format!("({variable} {sort})");
            arguments += &format!(" {variable}");
        }
        let name = &symbol.name;
        let mut body = self.before(value)?;
        if !condition.is_empty() {
            body = format!("(ite (and {condition}true) {body} ({name}{arguments}))");
        }
        Ok(format!("(define-fun {} ({binder}) {} {body})\n", primed(name), symbol.result))
    }

    fn before(&self, term: &Term) -> Result<String, String> {
        self.write(term, false)
    }

    fn after(&self, term: &Term) -> Result<String, String> {
        self.write(term, true)
    }

    fn write(&self, term: &Term, after: bool) -> Result<String, String> {
        match (term, term.call()) {
            (_, Some(("all", [Term::List(variables), body]))) => {
                self.quantifier("forall", variables, body, after)
            }
            (_, Some(("some", [Term::List(variables), body]))) => {
                self.quantifier("exists", variables, body, after)
            }
            (_, Some(("after", [formula]))) => self.after(formula),
            (Term::Word(word), _) if after && self.changed.contains(word) => Ok(primed(word)),
            (Term::Word(word), _) => Ok(word.clone()),
            (Term::Text(_), _) => Err(format!("a text where a formula should be: {term}")),
            (Term::List(terms), _) => {
                let terms: Result<Vec<_>, _> = terms.iter().map(|term| self.write(term, after)).collect();
                Ok(format!("({})", terms?.join(" ")))
            }
        }
    }

    fn quantifier(&self, name: &str, variables: &[Term], body: &Term, after: bool) -> Result<String, String> {
        let words: Option<Vec<_>> = variables.iter().map(|item| item.word().map(str::to_owned)).collect();
        let words = words.ok_or_else(|| format!("`{name}` binds something that is no word: {body}"))?;
        Ok(format!("({name} {} {})", self.binder(&words)?, self.write(body, after)?))
    }

    fn binder(&self, variables: &[String]) -> Result<String, String> {
        let bind = |variable: &String| Ok(format!("({variable} {})", self.rules.sort_of(variable)?));
        let bound: Result<String, String> = variables.iter().map(bind).collect();
        Ok(format!("({})", bound?))
    }
}

fn declaration(symbol: &Symbol) -> String {
    format!("(declare-fun {} ({}) {})\n", symbol.name, symbol.arguments.join(" "), symbol.result)
}

fn primed(name: &str) -> String {
    format!("|{name}'|")
}

fn format_error(error: std::fmt::Error) -> String {
    error.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_is_written_with_its_state_after() {
        let rules = r#"
            (sorts (Node n)) (state (on Node Bool) (off Node Bool) (count Int)) (parameters (N Node))
            (define (odd n) (not (on n)))
            (conjunct C "In words." (all (n) (=> (odd n) (off n))))
            (action flip "It flips." (when (off N) (after (on N))) (then (set (on N) true) (set count (+ count 1))))"#;
        let obligations = Rules::parse(rules).unwrap().obligations().unwrap();
        let flip = &obligations[1];
        assert_eq!(flip.file_name(), "flip-C.smt2");
        let end = "(declare-fun N () Node)\n\
            (define-fun |on'| ((x0 Node)) Bool (ite (and (= x0 N) true) true (on x0)))\n\
            (define-fun |count'| () Int (+ count 1))\n\
            (define-fun |odd'| ((n Node)) Bool (not (|on'| n)))\n\
            (assert (off N))\n(assert (|on'| N))\n\
            ; not C: In words.\n(assert (not (forall ((n Node)) (=> (|odd'| n) (off n)))))\n(check-sat)\n";
        assert!(flip.text.ends_with(end), "{}", flip.text);
    }

    #[test]
    fn mistakes_in_effects_are_found() {
        for effects in [
            "(set (on N) true) (set (on N) false)",
            "(set (up N) true)",
            "(set on true)",
            "(let (on N) true)",
        ] {
            let rules = format!(
                "(sorts (Node n)) (state (on Node Bool)) (parameters (N Node))
                 (conjunct C \"\" true) (action flip \"\" (when) (then {effects}))"
            );
            assert!(Rules::parse(&rules).unwrap().obligations().is_err(), "{effects}");
        }
    }

    fn with_lemmas(uses: &str) -> Result<Vec<Obligation>, String> {
        let claims = r#"(conjunct C "" c) (conjunct D "" d) (lemma K "" k) (lemma L "" l) (goal G "" g)"#;
        Rules::parse(&format!("{claims} {uses}"))?.obligations()
    }

    #[test]
    fn a_claim_assumes_only_what_it_uses() {
        let all = with_lemmas("(uses L D K)").unwrap();
        let lemma = all.iter().find(|item| item.file_name() == "lemma-L.smt2").unwrap();
        let asserted: Vec<_> = lemma.text.lines().filter(|line| line.starts_with("(assert")).collect();
        assert_eq!(asserted, ["(assert d) ; D", "(assert k) ; K", "(assert (not l))"]);
    }

    #[test]
    fn a_circular_argument_is_refused() {
        for uses in ["(uses K K)", "(uses K L)", "(uses G G)", "(uses C G)"] {
            assert!(with_lemmas(uses).is_err(), "{uses}");
        }
    }

    #[test]
    fn no_two_obligations_have_one_file() {
        for (_, rules) in Rules::all().unwrap() {
            let mut all = rules.obligations().unwrap();
            all.extend(rules.possibilities().unwrap());
            let names: BTreeSet<_> = all.iter().map(Obligation::file_name).collect();
            assert_eq!(names.len(), all.len());
        }
    }

    #[test]
    fn there_are_as_many_obligations_as_the_documents_say() {
        let count = |rules: Rules| rules.obligations().unwrap().len();
        assert_eq!(count(Rules::version_2().unwrap()), 31 + 2 + 16 * 31);
    }
}
