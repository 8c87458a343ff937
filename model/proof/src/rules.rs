//! Parses the specifications in `rules/`, of the protocol and of the fenced store.
//!
//! | Entry | Meaning |
//! |---|---|
//! | `(sorts (Node n m) ..)` | the sorts, and the variables that range over each |
//! | `(fixed (name Sort.. Result) ..)` | functions that no step changes |
//! | `(axiom name "text" formula)` | an assumption about the fixed functions |
//! | `(state (name Sort.. Result) ..)` | functions that steps change |
//! | `(parameters (N Node) ..)` | what a step may choose |
//! | `(define (name n ..) body)` | an abbreviation; `(define (name v) Int body)` if it is not Boolean |
//! | `(start formula ..)` | the initial state |
//! | `(conjunct name "text" formula)` | a part of the invariant |
//! | `(goal name "text" formula)` | what the invariant must imply |
//! | `(lemma name "text" formula)` | a consequence of the invariant, which other obligations can use |
//! | `(uses name fact ..)` | the only other conjuncts and lemmas that the obligations of `name` assume |
//! | `(action name "text" (when guard ..) (then effect ..))` | a step |
//! | `(possible name "text" formula)` | a state that the invariant must allow |
//! | `(wrong name "text" (in entry old new) ..)` | an edit that breaks the proof; `(action ..)` adds a step |
//! | `(harmless ..)` | an edit that must keep the proof |
//! | `(loses step conjunct)` in a wrong edit | the obligation that the edit falsifies |
//! | `(violates goal step ..)` in a wrong edit | a schedule that violates the goal with the edit |
//! | `(example name "text" formula step ..)` | a schedule that can end in a state with this property |
//! | `(cast (Node x y) ..)` | the constants of each sort in schedules; a schedule may begin with its own |
//! | `(setting formula ..)` | what schedules assume of the initial state |
//! | `(during action formula)` | an additional guard in schedules |
//! | `(phrase (name X ..) step ..)` | an abbreviation of steps |
//!
//! `(all (n a) formula)` and `(some (n) formula)` are the quantifiers. The effects of a step are `(set (name
//! N) value)` for one point, `(becomes (name N e) value)` for every value of `e`, `nothing`, and `(both
//! effect effect)`. Their values refer to the state before the step. A guard `(after formula)` refers to the
//! state after it. `Int` and `Real` are the solver's sorts, and a parameter can be a function.

use crate::term::Term;

/// A sort and the variables that range over it.
#[derive(Clone, Debug)]
pub(crate) struct Sort {
    pub(crate) name: String,
    pub(crate) variables: Vec<String>,
}

/// The signature of a function, or of a constant if it has no arguments.
#[derive(Clone, Debug)]
pub(crate) struct Symbol {
    pub(crate) name: String,
    pub(crate) arguments: Vec<String>,
    pub(crate) result: String,
}

/// An abbreviation: a `define` entry.
#[derive(Clone, Debug)]
pub(crate) struct Definition {
    pub(crate) name: String,
    pub(crate) variables: Vec<String>,
    pub(crate) result: String,
    pub(crate) body: Term,
}

/// A formula with a name.
#[derive(Clone, Debug)]
pub struct Claim {
    /// The name in the rules file.
    pub name: String,
    /// The formula's description in English.
    pub words: String,
    pub(crate) formula: Term,
}

/// A step of the specification, with its guards and effects.
#[derive(Clone, Debug)]
pub struct Action {
    /// The name in the rules file.
    pub name: String,
    /// The step's description in English.
    pub words: String,
    pub(crate) guards: Vec<Term>,
    pub(crate) effects: Vec<Term>,
}

/// One `set` or `becomes`.
pub(crate) struct Assignment<'r> {
    pub(crate) symbol: &'r Symbol,
    pub(crate) indices: Vec<Argument<'r>>,
    pub(crate) value: &'r Term,
}

/// The values of one argument for which an assignment changes its function.
#[derive(Clone, Copy)]
pub(crate) enum Argument<'r> {
    /// At every value of this variable.
    Every(&'r str),
    /// Only at the value of this term.
    Only(&'r Term),
}

/// A wrong or harmless variant: a small change to the rules.
#[derive(Clone, Debug)]
pub struct Edit {
    /// The name in the rules file.
    pub name: String,
    /// The variant's description in English.
    pub words: String,
    /// Whether this is a wrong variant, with which the proof must fail.
    pub breaks: bool,
    /// The `part` and `about` of the obligation that the variant falsifies, if it names one.
    pub loses: Option<(String, String)>,
    /// A schedule that violates a goal under this variant.
    pub violation: Option<Schedule>,
    changes: Vec<Change>,
}

/// A sequence of steps from the initial state, and a property of the final state.
#[derive(Clone, Debug)]
pub struct Schedule {
    pub(crate) cast: Vec<Sort>,
    pub(crate) steps: Vec<Term>,
    pub(crate) outcome: Term,
}

/// A named sequence of steps for use in schedules: a `phrase` entry.
#[derive(Clone, Debug)]
pub(crate) struct Phrase {
    pub(crate) name: String,
    pub(crate) variables: Vec<String>,
    pub(crate) steps: Vec<Term>,
}

#[derive(Clone, Debug)]
enum Change {
    Replace { target: String, old: Term, new: Term },
    Add(Action),
}

/// A parsed rules file.
#[derive(Clone, Debug, Default)]
pub struct Rules {
    pub(crate) sorts: Vec<Sort>,
    pub(crate) fixed: Vec<Symbol>,
    /// What the proof assumes about the fixed functions.
    pub axioms: Vec<Claim>,
    pub(crate) state: Vec<Symbol>,
    pub(crate) parameters: Vec<Symbol>,
    pub(crate) definitions: Vec<Definition>,
    pub(crate) start: Vec<Term>,
    /// The invariant.
    pub conjuncts: Vec<Claim>,
    /// The theorems that the invariant must imply.
    pub goals: Vec<Claim>,
    /// Consequences of the invariant. Each may use only those before it.
    pub(crate) lemmas: Vec<Claim>,
    /// The premises of the claims that do not assume the whole invariant.
    pub(crate) uses: Vec<(String, Vec<String>)>,
    /// The steps that must preserve the invariant.
    pub actions: Vec<Action>,
    /// States that must be possible.
    pub possible: Vec<Claim>,
    /// The wrong and harmless variants.
    pub edits: Vec<Edit>,
    /// Schedules that must be possible, by their names.
    pub examples: Vec<(String, Schedule)>,
    pub(crate) cast: Vec<Sort>,
    pub(crate) setting: Vec<Term>,
    pub(crate) during: Vec<(String, Term)>,
    pub(crate) phrases: Vec<Phrase>,
}

impl Rules {
    /// The specification for the proof of token order.
    pub fn version_2() -> Result<Self, String> {
        Self::parse(include_str!("../rules/version-2.rules"))
    }

    /// The specification for the proof of mutual exclusion.
    pub fn exclusion() -> Result<Self, String> {
        Self::parse(include_str!("../rules/exclusion.rules"))
    }

    /// The specification of copied and replaced servers.
    pub fn seats() -> Result<Self, String> {
        Self::parse(include_str!("../rules/seats.rules"))
    }

    /// The specification of a store that checks fencing tokens.
    pub fn fence() -> Result<Self, String> {
        Self::parse(include_str!("../rules/fence.rules"))
    }

    /// All specifications, with their names.
    pub fn all() -> Result<Vec<(&'static str, Self)>, String> {
        Ok(vec![
            ("version-2", Self::version_2()?),
            ("exclusion", Self::exclusion()?),
            ("seats", Self::seats()?),
            ("fence", Self::fence()?),
        ])
    }

    /// Parses the text of a rules file.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut rules = Self::default();
        for entry in Term::parse(text)? {
            rules.read(&entry).ok_or_else(|| format!("this entry is not understood: {entry}"))?;
        }
        Ok(rules)
    }

    fn read(&mut self, entry: &Term) -> Option<()> {
        let (kind, rest) = entry.call()?;
        match (kind, rest) {
            ("sorts", sorts) => self.sorts = parse_each(sorts, sort)?,
            ("fixed", [item]) => self.fixed.push(symbol(item)?),
            ("state", symbols) => self.state = parse_each(symbols, symbol)?,
            ("parameters", symbols) => self.parameters = parse_each(symbols, symbol)?,
            ("define", [head, body]) => self.definitions.push(definition(head, "Bool", body)?),
            ("define", [head, result, body]) => {
                self.definitions.push(definition(head, result.word()?, body)?);
            }
            ("start", formulas) => self.start = formulas.to_vec(),
            ("axiom", rest) => self.axioms.push(claim(rest)?),
            ("conjunct", rest) => self.conjuncts.push(claim(rest)?),
            ("goal", rest) => self.goals.push(claim(rest)?),
            ("lemma", rest) => self.lemmas.push(claim(rest)?),
            ("uses", [name, facts @ ..]) => self.uses.push((word(name)?, parse_each(facts, word)?)),
            ("possible", rest) => self.possible.push(claim(rest)?),
            ("action", rest) => self.actions.push(action(rest)?),
            ("wrong", rest) => self.edits.push(edit(rest, true, &self.goals)?),
            ("harmless", rest) => self.edits.push(edit(rest, false, &self.goals)?),
            ("example", [name, Term::Text(_), outcome, steps @ ..]) => {
                self.examples.push((word(name)?, schedule(outcome.clone(), steps)?));
            }
            ("cast", sorts) => self.cast = parse_each(sorts, sort)?,
            ("setting", formulas) => self.setting = formulas.to_vec(),
            ("during", [action, formula]) => self.during.push((word(action)?, formula.clone())),
            ("phrase", [head, steps @ ..]) => {
                let Sort { name, variables } = sort(head)?;
                self.phrases.push(Phrase { name, variables, steps: steps.to_vec() });
            }
            _ => return None,
        }
        Some(())
    }

    /// Applies a variant. Each term that it replaces must occur exactly once in the named entry, so that a
    /// variant cannot change more or less than it appears to.
    pub fn with(&self, edit: &Edit) -> Result<Self, String> {
        let mut rules = self.clone();
        for change in &edit.changes {
            match change {
                Change::Add(action) => rules.actions.push(action.clone()),
                Change::Replace { target, old, new } => {
                    let found: usize =
                        rules.terms_of(target).into_iter().map(|term| term.replace(old, new)).sum();
                    if found != 1 {
                        return Err(format!("`{}`: `{old}` stands in `{target}` {found} times", edit.name));
                    }
                }
            }
        }
        Ok(rules)
    }

    /// The sort over which a variable ranges.
    pub(crate) fn sort_of(&self, variable: &str) -> Result<&str, String> {
        let sort = self.sorts.iter().find(|sort| sort.variables.iter().any(|item| item == variable));
        sort.map(|sort| sort.name.as_str()).ok_or_else(|| format!("`{variable}` ranges over no sort"))
    }

    /// The effects of a step.
    pub(crate) fn assignments<'r>(&'r self, effects: &'r [Term]) -> Result<Vec<Assignment<'r>>, String> {
        let mut all = Vec::new();
        for effect in effects {
            let malformed = || format!("this effect is not understood: {effect}");
            match effect.call() {
                None if effect.word() == Some("nothing") => {}
                Some(("both", effects)) => all.extend(self.assignments(effects)?),
                Some((kind @ ("set" | "becomes"), [left, value])) => {
                    let (name, indices) =
                        left.word().map(|name| (name, &[][..])).or(left.call()).ok_or_else(malformed)?;
                    let has_signature =
                        |symbol: &&Symbol| symbol.name == name && symbol.arguments.len() == indices.len();
                    let symbol = self.state.iter().find(has_signature).ok_or_else(malformed)?;
                    let is_variable = |word: &&str| kind == "becomes" && self.sort_of(word).is_ok();
                    let argument = |term: &'r Term| {
                        term.word().filter(is_variable).map_or(Argument::Only(term), Argument::Every)
                    };
                    let indices = indices.iter().map(argument).collect();
                    all.push(Assignment { symbol, indices, value });
                }
                _ => return Err(malformed()),
            }
        }
        Ok(all)
    }

    /// The terms of an axiom, a definition or an action.
    fn terms_of(&mut self, name: &str) -> Vec<&mut Term> {
        let axioms =
            self.axioms.iter_mut().filter(|axiom| axiom.name == name).map(|axiom| &mut axiom.formula);
        let definitions =
            self.definitions.iter_mut().filter(|item| item.name == name).map(|item| &mut item.body);
        let actions = self.actions.iter_mut().filter(|action| action.name == name);
        let steps = actions.flat_map(|action| action.guards.iter_mut().chain(&mut action.effects));
        axioms.chain(definitions).chain(steps).collect()
    }
}

fn parse_each<V>(terms: &[Term], read: fn(&Term) -> Option<V>) -> Option<Vec<V>> {
    terms.iter().map(read).collect()
}

fn word(term: &Term) -> Option<String> {
    term.word().map(str::to_owned)
}

fn sort(term: &Term) -> Option<Sort> {
    let (name, variables) = term.call()?;
    Some(Sort { name: name.into(), variables: parse_each(variables, word)? })
}

fn symbol(term: &Term) -> Option<Symbol> {
    let (name, sorts) = term.call()?;
    let (result, arguments) = sorts.split_last()?;
    Some(Symbol { name: name.into(), arguments: parse_each(arguments, word)?, result: word(result)? })
}

fn definition(head: &Term, result: &str, body: &Term) -> Option<Definition> {
    let (name, variables) = match head.word() {
        Some(name) => (name, &[][..]),
        None => head.call()?,
    };
    let variables = parse_each(variables, word)?;
    Some(Definition { name: name.into(), variables, result: result.into(), body: body.clone() })
}

fn claim(terms: &[Term]) -> Option<Claim> {
    let [name, Term::Text(words), formula] = terms else { return None };
    Some(Claim { name: word(name)?, words: words.clone(), formula: formula.clone() })
}

fn action(terms: &[Term]) -> Option<Action> {
    let [name, Term::Text(words), when, then] = terms else { return None };
    let ("when", guards) = when.call()? else { return None };
    let ("then", effects) = then.call()? else { return None };
    Some(Action {
        name: word(name)?,
        words: words.clone(),
        guards: guards.to_vec(),
        effects: effects.to_vec(),
    })
}

fn edit(terms: &[Term], breaks: bool, goals: &[Claim]) -> Option<Edit> {
    let [name, Term::Text(words), entries @ ..] = terms else { return None };
    let mut changes = Vec::new();
    let mut loses = None;
    let mut violation = None;
    for entry in entries {
        match entry.call()? {
            ("loses", [part, about]) => loses = Some((word(part)?, word(about)?)),
            ("violates", [goal, steps @ ..]) => {
                let goal = goals.iter().find(|item| goal.word() == Some(&item.name))?;
                let outcome = Term::List(vec![Term::Word("not".into()), goal.formula.clone()]);
                violation = Some(schedule(outcome, steps)?);
            }
            _ => changes.push(change(entry)?),
        }
    }
    Some(Edit { name: word(name)?, words: words.clone(), breaks, loses, violation, changes })
}

fn schedule(outcome: Term, terms: &[Term]) -> Option<Schedule> {
    let (cast, steps) = match terms.first()?.call()? {
        ("cast", sorts) => (parse_each(sorts, sort)?, &terms[1..]),
        _ => (Vec::new(), terms),
    };
    Some(Schedule { cast, steps: steps.to_vec(), outcome })
}

fn change(term: &Term) -> Option<Change> {
    match term.call()? {
        ("in", [target, old, new]) => {
            Some(Change::Replace { target: word(target)?, old: old.clone(), new: new.clone() })
        }
        ("action", rest) => Some(Change::Add(action(rest)?)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_edit_applies() {
        for (_, rules) in Rules::all().unwrap() {
            for edit in &rules.edits {
                rules.with(edit).unwrap();
            }
        }
    }

    #[test]
    fn an_edit_of_a_missing_term_is_refused() {
        let text = r#"(action end "A key ends." (when) (then (set locked false)))
                      (wrong one "It stays." (in end (set locked true) nothing))
                      (wrong two "Elsewhere." (in start (set locked false) nothing))"#;
        let rules = Rules::parse(text).unwrap();
        assert!(rules.edits.iter().all(|edit| rules.with(edit).is_err()));
    }

    #[test]
    fn an_unknown_entry_is_refused() {
        assert!(Rules::parse("(rule one \"words\" true)").is_err());
        assert!(Rules::parse("(conjunct one true)").is_err());
    }
}
