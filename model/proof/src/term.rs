//! The S-expressions of a rules file: atoms, quoted strings and lists, as in SMT-LIB.

use std::fmt;

/// An S-expression.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Term {
    /// A name or a number.
    Word(String),
    /// A quoted description.
    Text(String),
    /// Terms in parentheses.
    List(Vec<Term>),
}

impl Term {
    /// Parses a sequence of terms. A comment extends from `;` to the end of its line.
    pub fn parse(text: &str) -> Result<Vec<Self>, String> {
        let mut open: Vec<Vec<Self>> = vec![Vec::new()];
        let mut rest = text;
        while let Some(first) = rest.chars().next() {
            let length = match first {
                ';' => rest.find('\n').unwrap_or(rest.len()),
                '(' => {
                    open.push(Vec::new());
                    1
                }
                ')' => {
                    // The first list is the whole text, which no parenthesis closes.
                    let list = if open.len() > 1 { open.pop() } else { None };
                    let list = list.ok_or_else(|| format!("a `)` too many before `{}`", first_line(rest)))?;
                    push(&mut open, Self::List(list));
                    1
                }
                '"' => {
                    let end = rest[1..].find('"').ok_or("a text without an end")?;
                    push(&mut open, Self::Text(rest[1..=end].to_owned()));
                    end + 2
                }
                space if space.is_whitespace() => space.len_utf8(),
                _ => {
                    let is_end = |c: char| c.is_whitespace() || "();\"".contains(c);
                    let end = rest.find(is_end).unwrap_or(rest.len());
                    push(&mut open, Self::Word(rest[..end].to_owned()));
                    end
                }
            };
            rest = &rest[length..];
        }
        match (open.pop(), open.is_empty()) {
            (Some(terms), true) => Ok(terms),
            _ => Err("a `)` is missing".into()),
        }
    }

    /// The text of a [`Term::Word`].
    pub fn word(&self) -> Option<&str> {
        match self {
            Self::Word(word) => Some(word),
            Self::Text(_) | Self::List(_) => None,
        }
    }

    /// The word at the head of a list, and what follows it.
    pub fn call(&self) -> Option<(&str, &[Self])> {
        match self {
            Self::List(terms) => {
                let (head, rest) = terms.split_first()?;
                Some((head.word()?, rest))
            }
            Self::Word(_) | Self::Text(_) => None,
        }
    }

    /// Replaces every occurrence of a term, and counts them.
    pub fn replace(&mut self, old: &Self, new: &Self) -> usize {
        if self == old {
            *self = new.clone();
            return 1;
        }
        match self {
            Self::List(terms) => terms.iter_mut().map(|term| term.replace(old, new)).sum(),
            Self::Word(_) | Self::Text(_) => 0,
        }
    }

    /// Whether any word in the term satisfies the predicate.
    pub fn mentions(&self, predicate: &dyn Fn(&str) -> bool) -> bool {
        match self {
            Self::Word(word) => predicate(word),
            Self::Text(_) => false,
            Self::List(terms) => terms.iter().any(|term| term.mentions(predicate)),
        }
    }
}

fn push(open: &mut [Vec<Term>], term: Term) {
    if let Some(list) = open.last_mut() {
        list.push(term);
    }
}

fn first_line(text: &str) -> &str {
    text.lines().next().unwrap_or_default()
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Word(word) => f.write_str(word),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::List(terms) => {
                f.write_str("(")?;
                for (index, term) in terms.iter().enumerate() {
                    if index > 0 {
                        f.write_str(" ")?;
                    }
                    term.fmt(f)?;
                }
                f.write_str(")")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_term_prints_as_it_was_parsed() {
        let text = "(wrong a-b \"in words (all of them)\" ; a remark\n (in won (said a) true))";
        let terms = Term::parse(text).unwrap();
        assert_eq!(terms[0].to_string(), "(wrong a-b \"in words (all of them)\" (in won (said a) true))");
        assert!(Term::parse("(a (b)").is_err());
        assert!(Term::parse("(a))").is_err());
        assert!(Term::parse("(a \"b)").is_err());
    }

    #[test]
    fn every_occurrence_is_replaced_and_counted() {
        let mut terms = Term::parse("(and (live N) (or (live N) (live M)))").unwrap();
        let parts = Term::parse("(live N) true").unwrap();
        assert_eq!(terms[0].replace(&parts[0], &parts[1]), 2);
        assert_eq!(terms[0].to_string(), "(and true (or true (live M)))");
    }
}
