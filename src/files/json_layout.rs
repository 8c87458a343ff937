//! Writes a JSON value in the layout of the document that it replaces. Python's `_files.json_layout` has the same rules.
//!
//! A value that is unchanged keeps its text, with its escapes and digits. An object or an array that has changed stays
//! on one line if it was, and otherwise gets one item per line.

use std::collections::{HashMap, VecDeque};
use std::fmt;

use serde::de::{Deserializer, Error as _, MapAccess, Visitor};
use serde_json::value::RawValue;
use serde_json::{Error, Result, Value};

const DEFAULT_INDENT: &str = "  ";
const EXACT_DIGITS: usize = f64::DIGITS as usize;

/// The text of a member's name, and of its value. An element of an array has no name.
#[derive(Clone, Copy)]
struct Item<'a> {
    name: Option<&'a str>,
    value: &'a str,
}

struct Layout<'a> {
    indent: &'a str,
    /// What follows a colon, or a comma within a line.
    space: &'a str,
    /// The text of each number that a float may have rounded, by the text of that float.
    long_numbers: HashMap<String, &'a str>,
}

/// `old` may be blank. `new` is as serde_json writes it.
pub(super) fn rewrite(old: &str, new: &str) -> Result<String> {
    let document = old.trim_ascii();
    let indented = document.lines().find(|line| line.starts_with([' ', '\t']));
    let indent = indented.map_or(DEFAULT_INDENT, |line| &line[..line.len() - line.trim_ascii_start().len()]);
    let is_compact = ["\":", ","].iter().any(|mark| document.contains(mark))
        && !["\": ", ", ", "\n"].iter().any(|mark| document.contains(mark));
    let mut layout =
        Layout { indent, space: if is_compact { "" } else { " " }, long_numbers: HashMap::new() };
    layout.note_long_numbers(document)?;
    if document.is_empty() {
        return Ok(layout.write(None, new, Some(0))? + "\n");
    }
    let before = &old[..old.len() - old.trim_ascii_start().len()];
    let after = &old[old.trim_ascii_end().len()..];
    Ok(format!("{before}{}{after}", layout.write(Some(document), new, Some(0))?))
}

impl<'a> Layout<'a> {
    fn note_long_numbers(&mut self, value: &'a str) -> Result<()> {
        if value.starts_with(['{', '[']) {
            return items_of(value)?.into_iter().try_for_each(|item| self.note_long_numbers(item.value));
        }
        // An integer of 64 bits is exact.
        let is_long =
            value.len() > EXACT_DIGITS && value.parse::<i64>().is_err() && value.parse::<u64>().is_err();
        if let Some(number) = value.parse().ok().filter(|number: &f64| is_long && number.is_finite()) {
            self.long_numbers.insert(canonical_float(number), value);
        }
        Ok(())
    }

    /// `depth` is `None` within a line.
    fn write(&self, old: Option<&str>, new: &str, depth: Option<usize>) -> Result<String> {
        if !new.starts_with(['{', '[']) {
            let unchanged = old.filter(|old| is_same_scalar(old, new));
            return Ok(unchanged.or(self.long_numbers.get(new).copied()).unwrap_or(new).to_owned());
        }
        let open = &new[..1];
        let close = &new[new.len() - 1..];
        let old = old.filter(|old| old.starts_with(open));
        let old_items = old.map_or(Ok(Vec::new()), items_of)?;
        let is_one_line = !old_items.is_empty() && old.is_some_and(|old| !old.contains('\n'));
        let depth = if is_one_line { None } else { depth };
        let pair = if open == "{" { pair_members } else { pair_elements };
        let pairs = pair(&old_items, items_of(new)?)?;

        let mut is_unchanged = pairs.len() == old_items.len();
        let mut written = Vec::new();
        for (position, (old_position, item)) in pairs.into_iter().enumerate() {
            let old_item = old_position.map(|position| old_items[position]);
            let old_value = old_item.map(|item| item.value);
            let value = self.write(old_value, item.value, depth.map(|depth| depth + 1))?;
            is_unchanged &= old_position == Some(position) && old_value == Some(&value);
            written.push(match old_item.unwrap_or(item).name {
                Some(name) => format!("{name}:{}{value}", self.space),
                None => value,
            });
        }
        if is_unchanged && let Some(old) = old {
            return Ok(old.to_owned());
        }
        Ok(match depth {
            Some(depth) if !written.is_empty() => {
                let outer = format!("\n{}", self.indent.repeat(depth));
                let inner = format!("{outer}{}", self.indent);
                format!("{open}{inner}{}{outer}{close}", written.join(&format!(",{inner}")))
            }
            _ => format!("{open}{}{close}", written.join(&format!(",{}", self.space))),
        })
    }
}

/// Whether reading and writing `old` gives `new`. Parsing `new` instead would hide a change of a very large integer.
fn is_same_scalar(old: &str, new: &str) -> bool {
    let is_same_float =
        || serde_json::from_str::<f64>(old).is_ok_and(|number| canonical_float(number) == new);
    !old.starts_with(['{', '[']) && (canonical(old).is_ok_and(|old| old == new) || is_same_float())
}

fn canonical(text: &str) -> Result<String> {
    Ok(serde_json::from_str::<Value>(text)?.to_string())
}

pub(super) fn canonical_float(number: f64) -> String {
    Value::from(number).to_string()
}

/// Each new item, with the position of the old one that it replaces.
type Pairs<'a> = Vec<(Option<usize>, Item<'a>)>;

/// Members keep their old order, since a map may have sorted them. New ones follow.
fn pair_members<'a>(old: &[Item<'_>], new: Vec<Item<'a>>) -> Result<Pairs<'a>> {
    let name_of = |item: &Item<'_>| canonical(item.name.expect("a member has a name"));
    let mut positions = HashMap::new();
    for (position, item) in old.iter().enumerate() {
        let name = name_of(item)?;
        if positions.insert(name.clone(), position).is_some() {
            return Err(Error::custom(format!("an object has the key {name} twice")));
        }
    }
    let pair = |item: Item<'a>| Ok((positions.get(&name_of(&item)?).copied(), item));
    let mut pairs = new.into_iter().map(pair).collect::<Result<Pairs<'a>>>()?;
    pairs.sort_by_key(|(position, _)| position.unwrap_or(usize::MAX));
    Ok(pairs)
}

/// An element replaces an equal one, or else the one at its position.
fn pair_elements<'a>(old: &[Item<'_>], new: Vec<Item<'a>>) -> Result<Pairs<'a>> {
    let mut positions: HashMap<String, VecDeque<usize>> = HashMap::new();
    for (position, item) in old.iter().enumerate() {
        positions.entry(canonical(item.value)?).or_default().push_back(position);
    }
    let mut is_free = vec![true; old.len()];
    let mut pairs = Pairs::new();
    for item in new {
        let equal = positions.get_mut(&canonical(item.value)?).and_then(VecDeque::pop_front);
        if let Some(position) = equal {
            is_free[position] = false;
        }
        pairs.push((equal, item));
    }
    for (position, (old_position, _)) in pairs.iter_mut().enumerate() {
        *old_position = old_position.or((is_free.get(position) == Some(&true)).then_some(position));
    }
    Ok(pairs)
}

fn items_of(container: &str) -> Result<Vec<Item<'_>>> {
    if container.starts_with('{') {
        return serde_json::Deserializer::from_str(container).deserialize_map(Members);
    }
    let elements: Vec<&RawValue> = serde_json::from_str(container)?;
    Ok(elements.into_iter().map(|element| Item { name: None, value: element.get() }).collect())
}

struct Members;

impl<'a> Visitor<'a> for Members {
    type Value = Vec<Item<'a>>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'a>>(self, mut map: A) -> std::result::Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some((name, value)) = map.next_entry::<&RawValue, &RawValue>()? {
            members.push(Item { name: Some(name.get()), value: value.get() });
        }
        Ok(members)
    }
}
