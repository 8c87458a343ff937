//! Where a lock's keys and channels are on a Redis server.
//!
//! | | Without a namespace | In the namespace `app:` |
//! |---|---|---|
//! | The lock `x` | `x` | `app:redfence:lock:x` |
//! | The token counters | `redfence:node` | `app:redfence:node` |
//! | Every other key and channel | `redfence:..` | `app:redfence:..` |
//!
//! A lock key determines its counters (`R20`): the text before its first [`LOCK_INFIX`] is the namespace,
//! and a key without that infix has none. The prefix `app:` and the namespace `app:` therefore name
//! different locks, instead of one lock with two counters.

use std::borrow::Cow;

use crate::node::keys::RESERVED;

/// Separates a namespace from a lock name, and may occur in neither.
pub const LOCK_INFIX: &str = "redfence:lock:";

/// The hash tag that is appended to a namespace without one, if all its keys must share a slot.
const DEFAULT_TAG: &str = "{redfence}:";

const MAX_BYTES: usize = 128;

/// The beginning of every key and channel. The default is empty.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub struct Namespace(String);

impl Namespace {
    /// Validates a namespace. With `one_slot`, all its keys hash to one slot of a Redis Cluster.
    ///
    /// # Errors
    /// The reason why the text cannot be a namespace.
    pub fn new(text: &str, one_slot: bool) -> Result<Self, &'static str> {
        // The text becomes a part of Lua strings, SCAN patterns and ACL rules without any escaping.
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b":._-/@#{}".contains(&byte);
        if text.len() > MAX_BYTES || !text.bytes().all(is_plain) {
            return Err("it may have up to 128 ASCII letters, digits and the characters :._-/@#{}");
        }
        if text.starts_with(RESERVED) || text.contains(LOCK_INFIX) {
            return Err("it may not begin with redfence: or contain redfence:lock:");
        }
        let prefix = if one_slot { in_one_slot(text, DEFAULT_TAG)? } else { text.to_owned() };
        Ok(Self(prefix))
    }

    /// The namespace as it begins a key.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The namespace without a hash tag that [`new`](Self::new) adds.
    pub fn chosen(&self) -> &str {
        self.0.trim_suffix(DEFAULT_TAG)
    }

    /// Prepends the namespace to one of redfence's internal keys or channels.
    pub fn own(&self, name: &str) -> String {
        [&self.0, name].concat()
    }

    /// Converts a lock's plain key, `name`, to its key in this namespace.
    pub fn lock(&self, name: String) -> String {
        if self.0.is_empty() { name } else { [&self.0, LOCK_INFIX, &name].concat() }
    }

    /// The inverse of [`lock`](Self::lock): `None` if the key cannot be a lock of this namespace.
    pub fn lock_name<'a>(&self, key: &'a str) -> Option<&'a str> {
        match key.split_once(LOCK_INFIX) {
            Some((namespace, name)) => (!self.0.is_empty() && namespace == self.0).then_some(name),
            None => (self.0.is_empty() && !key.starts_with(RESERVED)).then_some(key),
        }
    }

    /// Returns the script with the namespace prepended to each key and channel that is written in its text.
    pub fn script(&self, text: &'static str) -> Cow<'static, str> {
        if self.0.is_empty() {
            return Cow::Borrowed(text);
        }
        Cow::Owned(text.replace("'redfence:", &format!("'{}redfence:", self.0)))
    }
}

/// The part of a key that Redis Cluster hashes, if that is not the whole key.
pub fn hash_tag(key: &str) -> Option<&str> {
    let (_, after_brace) = key.split_once('{')?;
    let (tag, _) = after_brace.split_once('}')?;
    (!tag.is_empty()).then_some(tag)
}

/// A key prefix with a hash tag: its own, or else `tag` appended to it.
///
/// # Errors
/// The prefix has braces that defeat any tag.
pub fn in_one_slot(prefix: &str, tag: &str) -> Result<String, &'static str> {
    match hash_tag(prefix) {
        Some(_) => Ok(prefix.to_owned()),
        None if prefix.contains('{') => {
            Err("on Redis Cluster, its first { must begin a hash tag, as in {app}:")
        }
        None => Ok([prefix, tag].concat()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::lua::Script;
    use crate::wait::waitlist::scripts::{SHOW, WAIT};

    #[test]
    fn r20_a_key_is_a_lock_of_at_most_one_namespace() {
        let namespaces =
            [("", false), ("", true), ("app:", false), ("app:", true), ("app", false), ("app:x", false)]
                .map(|(text, one_slot)| Namespace::new(text, one_slot).unwrap());
        for (at, namespace) in namespaces.iter().enumerate() {
            for name in ["x", "app:x", ":x", "app:redfence:", "lock:x", "{redfence}:x"] {
                let key = namespace.lock(name.to_owned());
                let found = namespaces.each_ref().map(|other| other.lock_name(&key));
                assert_eq!(found, core::array::from_fn(|other| (other == at).then_some(name)), "{key}");
            }
        }
    }

    #[test]
    fn a_namespace_on_a_cluster_has_a_hash_tag() {
        let tagged = |text| Namespace::new(text, true).map(|namespace| namespace.0);
        assert_eq!(tagged("app:").as_deref(), Ok("app:{redfence}:"));
        assert_eq!(tagged("{app}:").as_deref(), Ok("{app}:"));
        for wrong in
            ["a{}:", "a{", "it's", "a*", "a b", "ä", "redfence:a", "a:redfence:lock:", &"a".repeat(129)]
        {
            assert!(tagged(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn no_script_names_a_key_outside_the_namespace() {
        let namespace = Namespace::new("app:", false).unwrap();
        for script in Script::ALL.map(Script::text).into_iter().chain([SHOW, WAIT]) {
            let text = namespace.script(script);
            assert_eq!(text.matches("'app:redfence:").count(), script.matches("'redfence:").count());
            assert!(!text.contains("'redfence:") && !text.contains("\"redfence:"), "{text}");
        }
    }
}
