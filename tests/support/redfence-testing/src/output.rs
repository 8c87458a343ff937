//! Results that a test shows even when it passes.

use std::io::Write;

/// Prints a line to stderr. The test runner captures `eprintln!`, but not the handle.
pub fn print_uncaptured(line: &str) {
    // One write, so that other tests' output cannot land within the line.
    let _ = std::io::stderr().write_all(format!("{line}\n").as_bytes());
}

/// A number as the manual writes it, such as 1,375,378.
pub fn with_commas(number: u64) -> String {
    if number < 1000 {
        return number.to_string();
    }
    format!("{},{:03}", with_commas(number / 1000), number % 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_separate_groups_of_three_digits() {
        assert_eq!([0, 999, 1000, 12_005_078].map(with_commas), ["0", "999", "1,000", "12,005,078"]);
    }
}
