//! Conditions on the fields of JSON values.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};

use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::memory::StoreError;
use crate::memory::store::error::invalid;

const MAX_CONDITIONS: usize = 256;
const MAX_OPERANDS: usize = 1_000_000;
pub(in crate::memory) const MAX_DEPTH: usize = 32;

/// Conditions on the fields of a JSON object, all of which must hold. The default has none.
///
/// | Operator | Matches |
/// |---|---|
/// | `$eq` or a plain value, `$ne` | by JSON equality, where `1` equals `1.0` |
/// | `$in`, `$nin` | any or none of an array's elements |
/// | `$gt`, `$gte`, `$lt`, `$lte` | numbers against a number; strings against a string, by their bytes |
///
/// Nested objects address nested fields; a dot in a name has no special meaning. A missing field
/// equals `null`. A value that is not a JSON object meets no condition.
///
/// ```
/// use redfence::memory::Filter;
///
/// let filter = Filter::parse(&serde_json::json!({"source": {"year": {"$gte": 2020}}}))?;
/// assert!(filter.matches(br#"{"source": {"year": 2024}}"#));
/// # Ok::<(), redfence::memory::StoreError>(())
/// ```
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Filter {
    pub(in crate::memory) conditions: Vec<(Vec<String>, Predicate)>,
}

#[derive(Clone, PartialEq, Debug)]
pub(in crate::memory) enum Predicate {
    /// The values are in the order of their [`digest`].
    OneOf {
        values: Vec<Value>,
        negated: bool,
    },
    Compare {
        bound: Value,
        ordering: Ordering,
        inclusive: bool,
    },
}

/// Serializes each condition as the arguments of [`Filter::and`].
impl Serialize for Filter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.conditions.iter().map(|(path, predicate)| match predicate.clone() {
            Predicate::OneOf { values, negated } => {
                (path, if negated { "$nin" } else { "$in" }, values.into())
            }
            Predicate::Compare { bound, ordering, inclusive: true } => {
                (path, if ordering.is_gt() { "$gte" } else { "$lte" }, bound)
            }
            Predicate::Compare { bound, ordering, .. } => {
                (path, if ordering.is_gt() { "$gt" } else { "$lt" }, bound)
            }
        }))
    }
}

impl<'de> Deserialize<'de> for Filter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut filter = Self::default();
        for (path, operator, operand) in Vec::<(Vec<String>, String, Value)>::deserialize(deserializer)? {
            let path: Vec<_> = path.iter().map(String::as_str).collect();
            filter = filter.and(&path, &operator, operand).map_err(serde::de::Error::custom)?;
        }
        Ok(filter)
    }
}

impl Filter {
    /// Parses a filter object. `null` is the empty filter.
    ///
    /// # Errors
    /// [`StoreError::Invalid`] for any other JSON value, and as [`and`](Self::and).
    pub fn parse(filter: &Value) -> Result<Self, StoreError> {
        match filter {
            Value::Null => Ok(Self::default()),
            Value::Object(_) => Self::default().nested(&[], filter),
            _ => Err(invalid("a filter must be a JSON object")),
        }
    }

    fn nested(self, path: &[&str], filter: &Value) -> Result<Self, StoreError> {
        let Some(fields) = filter.as_object().filter(|fields| path.is_empty() || !fields.is_empty()) else {
            return self.and(path, "$eq", filter.clone());
        };
        fields.iter().try_fold(self, |all, (name, operand)| match name.starts_with('$') {
            true => all.and(path, name, operand.clone()),
            false => all.nested(&[path, &[name.as_str()]].concat(), operand),
        })
    }

    /// Adds a condition on the field at `path`.
    ///
    /// # Errors
    /// [`StoreError::Invalid`] for an unknown operator, an operand of the wrong type, a path that is
    /// empty or has more than 32 names, or more than 256 conditions.
    pub fn and(mut self, path: &[&str], operator: &str, operand: Value) -> Result<Self, StoreError> {
        let invalid_operator =
            |problem: &str| Err(invalid(format!("filter operator {operator:?} {problem}")));
        let predicate = match (operator, operand) {
            ("$eq" | "$ne", value) => Predicate::OneOf { values: vec![value], negated: operator == "$ne" },
            ("$in" | "$nin", Value::Array(values)) if values.len() > MAX_OPERANDS => {
                return invalid_operator(&format!("takes at most {MAX_OPERANDS} elements"));
            }
            ("$in" | "$nin", Value::Array(mut values)) => {
                values.sort_by_cached_key(digest);
                Predicate::OneOf { values, negated: operator == "$nin" }
            }
            ("$in" | "$nin", _) => return invalid_operator("requires an array"),
            ("$gt" | "$gte" | "$lt" | "$lte", bound @ (Value::Number(_) | Value::String(_))) => {
                let ordering = if operator.starts_with("$g") { Ordering::Greater } else { Ordering::Less };
                Predicate::Compare { bound, ordering, inclusive: operator.ends_with('e') }
            }
            ("$gt" | "$gte" | "$lt" | "$lte", _) => return invalid_operator("requires a number or a string"),
            _ => return invalid_operator("is unknown; use $eq, $ne, $gt, $gte, $lt, $lte, $in or $nin"),
        };
        if path.is_empty() || path.len() > MAX_DEPTH {
            return invalid_operator(&format!("must apply to a field, at most {MAX_DEPTH} levels deep"));
        }
        if self.conditions.len() == MAX_CONDITIONS {
            return Err(invalid(format!("a filter can have at most {MAX_CONDITIONS} conditions")));
        }
        self.conditions.push((path.iter().map(|name| (*name).to_owned()).collect(), predicate));
        Ok(self)
    }

    /// Whether there are no conditions.
    pub const fn is_empty(&self) -> bool {
        self.conditions.is_empty()
    }

    /// Whether a stored value meets all conditions.
    pub fn matches(&self, value: &[u8]) -> bool {
        self.conditions
            .iter()
            .all(|(path, predicate)| extract(value, path).is_some_and(|field| predicate.holds(&field)))
    }
}

impl Predicate {
    fn holds(&self, field: &Value) -> bool {
        match self {
            Self::OneOf { values, negated } => contains(values, field) != *negated,
            Self::Compare { bound, ordering, inclusive } => {
                compare(field, bound).is_some_and(|order| order == *ordering || (*inclusive && order.is_eq()))
            }
        }
    }
}

fn contains(sorted: &[Value], field: &Value) -> bool {
    if let [only] = sorted {
        return equal(field, only);
    }
    let wanted = digest(field);
    let first = sorted.partition_point(|value| digest(value) < wanted);
    sorted[first..].iter().take_while(|value| digest(value) == wanted).any(|value| equal(field, value))
}

/// A hash that is the same for [`equal`] values.
fn digest(value: &Value) -> u64 {
    let hasher = BuildHasherDefault::<DefaultHasher>::new();
    match value {
        // The sum turns -0 into 0.
        Value::Number(number) => hasher.hash_one(number.as_f64().map(|number| (number + 0.0).to_bits())),
        Value::Array(elements) => {
            elements.iter().fold(0, |all, element| hasher.hash_one((all, digest(element))))
        }
        Value::Object(fields) => fields
            .iter()
            .map(|(name, value)| hasher.hash_one((name, digest(value))))
            .fold(0, u64::wrapping_add),
        _ => hasher.hash_one(value),
    }
}

fn compare(a: &Value, b: &Value) -> Option<Ordering> {
    match (a, b) {
        (Value::String(a), Value::String(b)) => Some(a.cmp(b)),
        (Value::Number(a), Value::Number(b)) => match (a.as_i128(), b.as_i128()) {
            (Some(a), Some(b)) => Some(a.cmp(&b)),
            _ => a.as_f64()?.partial_cmp(&b.as_f64()?),
        },
        _ => None,
    }
}

fn equal(a: &Value, b: &Value) -> bool {
    match (a, b) {
        (Value::Number(_), Value::Number(_)) => compare(a, b) == Some(Ordering::Equal),
        (Value::Array(a), Value::Array(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| equal(a, b)),
        (Value::Object(a), Value::Object(b)) => {
            a.len() == b.len() && a.iter().all(|(name, a)| b.get(name).is_some_and(|b| equal(a, b)))
        }
        _ => a == b,
    }
}

/// Decodes only the field at `path`. Returns `None` if `value` is not a JSON object.
fn extract(value: &[u8], path: &[String]) -> Option<Value> {
    let (first, rest) = path.split_first()?;
    let mut json = FieldFinder(first).find_in(str::from_utf8(value).ok()?)?;
    for name in rest {
        json = FieldFinder(name).find_in(json).unwrap_or("null");
    }
    serde_json::from_str(json).ok()
}

/// Finds the JSON text of one field of an object.
struct FieldFinder<'a>(&'a str);

impl FieldFinder<'_> {
    fn find_in(self, object: &str) -> Option<&str> {
        let mut parser = serde_json::Deserializer::from_str(object);
        let found = parser.deserialize_map(self).ok()?;
        parser.end().is_ok().then_some(found)
    }
}

impl<'de> Visitor<'de> for FieldFinder<'_> {
    type Value = &'de str;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<&'de str, A::Error> {
        #[derive(Deserialize)]
        struct Name<'a>(#[serde(borrow)] Cow<'a, str>);

        let mut found = "null";
        while let Some((Name(name), value)) = fields.next_entry::<Name<'de>, &'de RawValue>()? {
            if name == self.0 {
                found = value.get();
            }
        }
        Ok(found)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_list_matches_by_json_equality() {
        let listed =
            [json!(1), json!(0), json!("1"), json!([2, {"a": 3, "b": 4}]), json!(null), json!(u64::MAX)];
        let filter = Filter::parse(&json!({ "id": { "$in": listed } })).unwrap();
        let matches = |id: &str| filter.matches(format!(r#"{{"id": {id}}}"#).as_bytes());
        for id in ["1.0", "-0.0", r#""1""#, r#"[2.0, {"b": 4, "a": 3.0}]"#, "null", "18446744073709551615"] {
            assert!(matches(id), "{id}");
        }
        for id in ["2", "true", r#""0""#, r#"[{"a": 3, "b": 4}, 2]"#, "18446744073709551614"] {
            assert!(!matches(id), "{id}");
        }
    }
}
