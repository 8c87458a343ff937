//! JSON requests on stdin, and their events and results on stdout.

use serde_json::{Value, json};

pub(crate) struct Request(pub(crate) Value);

impl Request {
    pub(crate) fn all() -> impl Iterator<Item = Self> {
        std::io::stdin().lines().map(|line| Self(serde_json::from_str(&line.expect("a line")).expect("JSON")))
    }

    pub(crate) fn text(&self, field: &str) -> &str {
        self.0[field].as_str().expect(field)
    }

    pub(crate) fn number(&self, field: &str) -> u64 {
        self.0[field].as_u64().expect(field)
    }

    pub(crate) fn flag(&self, field: &str) -> bool {
        self.0[field].as_bool().expect(field)
    }

    pub(crate) fn report(&self, event: Value) {
        println!("{}", json!({ "id": self.0["id"], "event": event }));
    }

    pub(crate) fn reply(&self, result: impl Into<Value>) {
        println!("{}", json!({ "id": self.0["id"], "result": result.into() }));
    }
}
