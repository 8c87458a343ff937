//! Finds a field of a document that a type would lose.
//!
//! A field can be missing from what the type writes, and yet not be lost: the type may omit an empty value, or read
//! the field under an alias. Serde does not say which fields a type reads, so this decodes altered documents.

use std::collections::BTreeSet;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

/// The names that lead to a member. The elements of an array share theirs, since a set reorders them.
type Field = Vec<String>;

type Members = Map<String, Value>;

/// The path of such a field, as in `.user.name`. `kept` is what `T` writes for `stored`.
pub(crate) fn dropped_field<T: Serialize + DeserializeOwned>(
    mut stored: Value,
    kept: Value,
) -> Option<String> {
    let kept_fields = fields_of(&kept);
    let kept = with_sorted_arrays(kept);
    let is_kept_from = |document: &Value| round_trip::<T>(document).as_ref() == Some(&kept);
    loop {
        let missing = &fields_of(&stored) - &kept_fields;
        let first = missing.first()?;
        let (name, parent) = first.split_last().expect("a field has a name");
        let siblings = names_below(&kept_fields, parent);
        // A map can have thousands of objects of one type, which are tried together.
        let parents: BTreeSet<&[String]> = missing
            .iter()
            .filter_map(|field| field.strip_suffix(std::slice::from_ref(name)))
            .filter(|other| other.len() == parent.len() && names_below(&kept_fields, other) == siblings)
            .collect();
        let altered = |change: &dyn Fn(&mut Members)| {
            let mut document = stored.clone();
            visit_objects(&mut document, &mut Field::new(), &mut |path, members| {
                if parents.contains(path) && members.contains_key(name) {
                    change(members);
                }
            });
            document
        };

        let is_noticed = |probe: &Value| !is_kept_from(&altered(&|members| members[name] = probe.clone()));
        let is_read = is_kept_from(&stored) && [json!("probe"), json!([["probe"]])].iter().any(is_noticed);
        let without_empty = altered(&|members| {
            if is_empty(&members[name]) {
                members.remove(name);
            }
        });
        let renamed_to = |other: &String| {
            altered(&|members| {
                if !members.contains_key(other) {
                    let value = members.remove(name).expect("only objects with this member are altered");
                    members.insert(other.clone(), value);
                }
            })
        };
        let mut candidates = std::iter::once(without_empty).chain(siblings.into_iter().map(renamed_to));
        let equivalent = if is_read {
            candidates.find(|document| *document != stored && is_kept_from(document))
        } else {
            None
        };
        match equivalent {
            Some(document) => stored = document,
            None => return Some(format!(".{}", first.join("."))),
        }
    }
}

fn names_below<'a>(fields: &'a BTreeSet<Field>, parent: &[String]) -> Vec<&'a String> {
    let below = fields.range(parent.to_vec()..).take_while(|field| field.starts_with(parent));
    below.filter(|field| field.len() == parent.len() + 1).filter_map(|field| field.last()).collect()
}

fn round_trip<T: Serialize + DeserializeOwned>(document: &Value) -> Option<Value> {
    let value: T = serde_json::from_str(&document.to_string()).ok()?;
    let written = serde_json::to_string(&value).ok()?;
    serde_json::from_str(&written).ok().map(with_sorted_arrays)
}

fn with_sorted_arrays(value: Value) -> Value {
    match value {
        Value::Array(elements) => {
            let mut elements: Vec<_> = elements.into_iter().map(with_sorted_arrays).collect();
            elements.sort_by_cached_key(Value::to_string);
            elements.into()
        }
        Value::Object(members) => {
            members.into_iter().map(|(name, member)| (name, with_sorted_arrays(member))).collect()
        }
        scalar => scalar,
    }
}

fn is_empty(value: &Value) -> bool {
    [Value::Null, json!([]), json!({}), json!(""), json!(false), json!(0), json!(0.0)].contains(value)
}

/// All members that are not null.
fn fields_of(document: &Value) -> BTreeSet<Field> {
    let mut fields = BTreeSet::new();
    visit_objects(&mut document.clone(), &mut Field::new(), &mut |path, members| {
        let present = members.iter().filter(|(_, member)| !member.is_null());
        fields.extend(present.map(|(name, _)| [path, std::slice::from_ref(name)].concat()));
    });
    fields
}

fn visit_objects(value: &mut Value, path: &mut Field, visit: &mut impl FnMut(&[String], &mut Members)) {
    match value {
        Value::Array(elements) => elements.iter_mut().for_each(|element| visit_objects(element, path, visit)),
        Value::Object(members) => {
            for (name, member) in members.iter_mut() {
                path.push(name.clone());
                visit_objects(member, path, visit);
                path.pop();
            }
            visit(path, members);
        }
        _ => {}
    }
}
