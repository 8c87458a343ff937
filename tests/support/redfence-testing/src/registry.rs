//! Collects the tests that [`live`](crate::live) registers.

pub use inventory::submit;

use crate::Live;

/// What a test function runs on, such as a back end or a store. See the option `on` of [`live`](crate::live).
pub trait Variant: Copy + PartialEq {
    /// The name of the test that runs `function` of `module` on this variant.
    fn test_name(self, module: &str, function: &str) -> String;

    /// The prerequisite of that test, unless the test names its own.
    fn require(self) -> Result<(), String>;
}

/// Makes the tests of one function.
pub struct Registration(pub fn() -> Vec<Live>);

inventory::collect!(Registration);

/// The tests of this program. They are sorted by name, because the linker decides the order of registration.
pub(crate) fn registered() -> Vec<Live> {
    let registrations = inventory::iter::<Registration>();
    let mut tests: Vec<_> = registrations.flat_map(|Registration(tests)| tests()).collect();
    tests.sort_by(|one, other| one.name().cmp(other.name()));
    for pair in tests.windows(2) {
        assert_ne!(pair[0].name(), pair[1].name(), "two tests have the same name");
    }
    tests
}

pub fn without_crate(path: &str) -> &str {
    path.split_once("::").map_or(path, |(_, rest)| rest)
}

/// A test for each variant in `gate`, and a long test for each further one in `long`.
pub fn on_variants<V: Variant>(path: &str, gate: &[V], long: &[V], make: fn(&str, V) -> Live) -> Vec<Live> {
    let (module, function) = path.rsplit_once("::").unwrap_or(("", path));
    let test = |variant: &V| make(&variant.test_name(module, function), *variant);
    let long = long.iter().filter(|variant| !gate.contains(variant));
    gate.iter().map(test).chain(long.map(test).map(Live::long)).collect()
}
