"""The Rust API is compatible with the releases.

This reads rustdoc's unstable JSON, so it belongs to the release tier.
"""

import pytest
from harness.programs import CHECKOUT
from interfaces import cargo, rust_api
from interfaces.facts import baseline, breaks, check
from tests.crates import MANIFEST, crate

pytestmark = pytest.mark.long

# Name: (released source, current source). Each case is a module of one small crate.
BREAKS = {
    "removed_function": ("pub fn f() {}", ""),
    "new_parameter": ("pub fn f() {}", "pub fn f(_: u8) {}"),
    "other_result": ("pub fn f() -> Option<u8> { None }", "pub fn f() -> Option<i8> { None }"),
    "new_bound": ("pub fn f<T>(_: T) {}", "pub fn f<T>(_: T) where T: Send {}"),
    "not_const": ("pub const fn f() {}", "pub fn f() {}"),
    "now_async": ("pub fn f() {}", "pub async fn f() {}"),
    "private_method": ("pub struct S; impl S { pub fn f() {} }", "pub struct S; impl S { fn f() {} }"),
    "new_field": ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, pub b: u8 }"),
    "new_private_field": ("pub struct S { pub a: u8 }", "pub struct S { pub a: u8, b: u8 }"),
    "private_field": ("pub struct S(pub u8);", "pub struct S(u8);"),
    "new_variant": ("pub enum E { A }", "pub enum E { A, B }"),
    "hidden_variant": ("pub enum E { A }", "pub enum E { A, #[doc(hidden)] B }"),
    "removed_variant": ("pub enum E { A, B }", "pub enum E { A }"),
    "variant_field": ("#[non_exhaustive] pub enum E { A {} }", "#[non_exhaustive] pub enum E { A { b: u8 } }"),
    "non_exhaustive": ("pub enum E { A }", "#[non_exhaustive] pub enum E { A }"),
    "required_method": ("pub trait T {}", "pub trait T { fn f(&self); }"),
    "removed_default": ("pub trait T { fn f(&self) {} }", "pub trait T { fn f(&self); }"),
    "new_supertrait": ("pub trait T {}", "pub trait T: Send {}"),
    "not_dyn": ("pub trait T {}", "pub trait T { fn f<A>(&self) {} }"),
    "not_clone": ("#[derive(Clone)] pub struct S;", "pub struct S;"),
    "not_send": ("pub struct S(u8);", "pub struct S(std::rc::Rc<u8>);"),
    "removed_path": ("pub mod m { pub struct S; } pub use m::S;", "pub mod m { pub struct S; }"),
}
ADDITIONS = {
    "function": ("", "pub fn f() {}"),
    "parameter_name": ("pub fn f(a: u8) {}", "pub const fn f(b: u8) {}"),
    "deprecation": ("pub fn f() {}", "#[deprecated] #[doc(hidden)] pub fn f() {}"),
    "field": ("pub struct S { a: u8 }", "#[derive(Clone)] pub struct S { a: u8, pub b: u8 }"),
    "variant": ("#[non_exhaustive] pub enum E { A }", "#[non_exhaustive] pub enum E { A, B }"),
    "provided_method": ("pub trait T { fn f(&self); }", "pub trait T { fn f(&self) {} fn g(&self) {} }"),
    "moved": ("pub struct S; pub fn f(_: S) {}", "mod m { pub struct S; } pub use m::*; pub fn f(_: m::S) {}"),
    "shorter_path": ("pub mod m { pub struct S; }", "pub mod m { pub struct S; } pub use m::S;"),
}


def test_the_rust_api_is_compatible():
    check("rust", rust_api.facts(cargo.rustdoc(CHECKOUT), baseline("rust")))


def test_another_rustdoc_format_is_refused():
    with pytest.raises(RuntimeError, match="format 999.*Rust 1.95"):
        list(rust_api.facts([{"format_version": 999}]))


def test_api_breaks_fail_and_additions_pass(tmp_path):
    def document(side):
        modules = (f"pub mod {name} {{ {case[side]} }}" for name, case in (BREAKS | ADDITIONS).items())
        return cargo.rustdoc(crate(tmp_path / str(side), "\n".join(modules)), ["--target-dir=target"])

    released = set(rust_api.facts(document(0)))
    broken = breaks(released, rust_api.facts(document(1), released))
    assert {fact.split("::")[1] for fact in broken} == set(BREAKS)


def test_the_items_of_the_protocol_crate_are_recorded(tmp_path):
    protocol = "pub struct Machine; impl Machine { pub fn step() {} } pub struct Token; impl Token { pub fn get() {} }"
    crate(tmp_path / "proto", protocol)
    crate(tmp_path, "pub use redfence_proto as proto; pub mod re_exported { pub use redfence_proto::Token; }")
    manifest = MANIFEST.replace("0.1.0", "0.4.0")
    (tmp_path / "Cargo.toml").write_text(manifest + '[dependencies]\nredfence-proto.path = "proto"')
    manifest = manifest.removeprefix("[workspace]").replace("redfence", "redfence-proto")
    (tmp_path / "proto/Cargo.toml").write_text(manifest)

    crates = cargo.rustdoc(tmp_path, ["--workspace", "--target-dir=target"])
    stable = set(rust_api.facts(crates))
    assert "redfence::re_exported::Token::get fn()" in stable
    assert "redfence_proto::Machine::step fn()" in stable
    assert breaks(stable, rust_api.facts(crates, stable)) == []
