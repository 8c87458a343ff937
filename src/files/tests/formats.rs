//! A file stays as it was saved. Python's tests have the same cases.

use std::collections::BTreeSet;

use proptest::prelude::*;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::files::{Content, Json, TextFormat};

fn changed<C: Content>(old: impl AsRef<[u8]>, change: impl FnOnce(Option<C>) -> C) -> Result<String, String> {
    let new = change(C::decode(old.as_ref())?).encode(old.as_ref())?;
    Ok(String::from_utf8(new).unwrap())
}

fn cases(kind: &str) -> Vec<Value> {
    let all: Value = serde_json::from_str(include_str!("cases.json")).unwrap();
    all[kind].as_array().unwrap().clone()
}

#[test]
fn a_text_keeps_its_mark_and_line_ends() {
    for case in cases("text") {
        let [old, seen, new] = ["old", "seen", "new"].map(|field| case[field].as_str().unwrap());
        let append = |text: Option<String>| {
            assert_eq!(text.as_deref(), Some(seen));
            format!("{seen}я\n")
        };
        assert_eq!(changed(old, append).unwrap(), new);
    }
}

#[test]
fn utf_16_stays_utf_16_and_other_encodings_are_refused() {
    for (old, new) in
        [(b"\xff\xfea\0\r\0\n\0", b"\xff\xfeb\0\r\0\n\0"), (b"\xfe\xff\0a\0\r\0\n", b"\xfe\xff\0b\0\r\0\n")]
    {
        let (text, format) = TextFormat::decode(old).unwrap();
        assert_eq!((&*text, &format.encode("b\n")[..]), ("a\n", &new[..]));
    }
    for bytes in [&b"caf\xe9"[..], b"a\0b\0", b"\xff\xfea", b"\xff\xfe\0\0a\0\0\0"] {
        assert!(TextFormat::decode(bytes).unwrap_err().contains("UTF-8"));
    }
}

#[test]
fn json_keeps_the_text_of_what_is_unchanged() {
    for case in cases("json") {
        let set = |old: Option<Json<Value>>| {
            let mut document = old.map_or(Value::Null, |old| old.0);
            let path = case["path"].as_array().unwrap().iter();
            *path.fold(&mut document, |value, name| &mut value[name.as_str().unwrap()]) =
                case["value"].clone();
            Json(document)
        };
        assert_eq!(changed(case["old"].as_str().unwrap(), set).unwrap(), case["new"].as_str().unwrap());
    }
}

#[test]
fn invalid_json_is_refused() {
    for case in cases("invalid") {
        let error = changed::<Json<Value>>(case.as_str().unwrap(), Option::unwrap).unwrap_err();
        assert!(error.contains("invalid JSON"), "{error}");
    }
}

#[test]
fn a_type_neither_drops_a_field_nor_hides_a_change() {
    #[derive(Serialize, Deserialize)]
    struct Account {
        balance: u128,
        rate: f64,
    }
    let deposit = |old: Option<Json<Account>>| {
        let mut account = old.unwrap();
        account.balance += 1;
        account
    };
    let new = changed(r#"{"rate": 1, "balance": 100000000000000000000}"#, deposit);
    assert_eq!(new.unwrap(), r#"{"rate": 1, "balance": 100000000000000000001}"#);
    assert!(changed(r#"{"rate": 1, "balance": 1, "owner": "a"}"#, deposit).unwrap_err().contains("owner"));
    assert_eq!(changed::<Json<BTreeSet<u8>>>("[3, 1, 3]", Option::unwrap).unwrap(), "[1, 3]");
    #[derive(Serialize, Deserialize)]
    #[serde(tag = "type")]
    enum Tagged {
        A { n: u8 },
    }
    let tagged = changed::<Json<Vec<Tagged>>>(r#"[{"type": "A", "n": 1, "note": false}]"#, Option::unwrap);
    assert!(tagged.unwrap_err().contains(".note"));
    assert!(changed("1", |_| Json(f64::NAN)).is_err());
}

#[test]
fn a_type_may_omit_an_empty_field_and_read_an_alias() {
    #[derive(Serialize, Deserialize)]
    struct Note {
        #[serde(alias = "name")]
        title: String,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        tags: Vec<String>,
        #[serde(default, skip_serializing)]
        #[expect(dead_code, reason = "it is read, but never written")]
        secret: String,
        #[serde(default)]
        text: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        user: Option<User>,
    }
    #[derive(Serialize, Deserialize)]
    struct User {
        id: u8,
    }
    let unchanged = |old| changed::<Json<Vec<Note>>>(old, Option::unwrap);
    let new = unchanged(r#"[{"name": "a", "tags": [], "text": ""}, {"title": "b", "text": ""}]"#);
    assert_eq!(new.unwrap(), r#"[{"text": "", "title": "a"}, {"title": "b", "text": ""}]"#);
    for (old, field) in [
        (r#"[{"name": "a", "labels": []}]"#, ".labels"),
        (r#"[{"name": "a", "secret": "s"}]"#, ".secret"),
        (r#"[{"title": "a", "body": ""}]"#, ".body"),
        (r#"[{"title": "a", "tags": [], "user": {"id": 1, "tags": []}}]"#, ".user.tags"),
    ] {
        assert!(unchanged(old).unwrap_err().ends_with(field), "{old}");
    }
}

#[test]
fn the_right_one_of_several_long_integers_is_removed() {
    let items =
        ["100000000000000000001", "100000000000000000002", "1e20", r#"{"id": 100000000000000000003}"#];
    let document = |items: &[&str]| format!("[{}]", items.join(", "));
    for position in 0..items.len() {
        let mut expected = items.to_vec();
        expected.remove(position);
        let remove = |old: Option<Json<Vec<Value>>>| {
            let mut values = old.unwrap();
            values.remove(position);
            values
        };
        assert_eq!(changed(document(&items), remove).unwrap(), document(&expected));
    }
    let exact =
        changed(document(&items[..2]), |old: Option<Json<Vec<u128>>>| Json(old.unwrap()[1..].to_vec()));
    assert_eq!(exact.unwrap(), document(&items[1..2]));
}

fn any_json() -> impl Strategy<Value = Value> {
    let scalars = [Value::Null, 0.into(), 1.into(), 1.0.into(), true.into(), "".into(), "я\", [".into()];
    prop::sample::select(scalars.to_vec()).prop_recursive(3, 20, 4, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..4).prop_map(Value::Array),
            prop::collection::vec(("[ab]{0,2}", inner), 0..4).prop_map(Value::from_iter),
        ]
    })
}

proptest! {
    #[test]
    fn the_layout_never_changes_the_value(old in any_json(), new in any_json(), is_pretty: bool) {
        let text = if is_pretty { format!("{old:#}\n") } else { old.to_string() };
        prop_assert_eq!(&changed::<Json<Value>>(&text, Option::unwrap).unwrap(), &text);
        let written = changed(&text, |_| Json(new.clone())).unwrap();
        prop_assert_eq!(serde_json::from_str::<Value>(&written).unwrap(), new);
    }

    #[test]
    fn an_unchanged_text_keeps_its_bytes(text in "[a\r\n\u{feff}]{0,8}") {
        prop_assert_eq!(changed::<String>(&text, Option::unwrap).unwrap(), text);
    }
}
