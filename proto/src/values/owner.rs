//! The owner value of a lock key.

use core::fmt;
use core::str::FromStr;

/// The 128-bit value of a lock key, which identifies one attempt.
///
/// The host generates it at random, and callers cannot choose it. No two attempts share one (`R6`; Redis
/// page: "unique across all clients and all lock requests").
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Owner(u128);

impl Owner {
    /// The owner with these bits, for hosts that generate them and for tests.
    pub const fn from_bits(bits: u128) -> Self {
        Self(bits)
    }

    /// The bits, as [`from_bits`](Self::from_bits) takes them.
    pub const fn to_bits(self) -> u128 {
        self.0
    }

    /// The first eight digits, for logs. The small values of models and tests are written as they
    /// are: `A`.
    pub fn short(self) -> String {
        if self.0 <= u128::from(u32::MAX) {
            return format!("{:X}", self.0);
        }
        let mut text = self.to_string();
        text.truncate(8);
        text
    }
}

impl fmt::Display for Owner {
    /// 32 hexadecimal digits, as stored at the node.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Format by hand, because every request needs this and `{:032x}` is several times slower.
        let mut digits = [0; 32];
        for (pair, byte) in digits.as_chunks_mut().0.iter_mut().zip(self.0.to_be_bytes()) {
            *pair = [byte >> 4, byte & 15].map(|digit| b"0123456789abcdef"[usize::from(digit)]);
        }
        f.write_str(str::from_utf8(&digits).map_err(|_| fmt::Error)?)
    }
}

impl FromStr for Owner {
    type Err = ParseOwnerError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        // `from_str_radix` alone would accept upper case and a plus sign.
        let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
        if text.len() != 32 || !text.bytes().all(is_digit) {
            return Err(ParseOwnerError);
        }
        u128::from_str_radix(text, 16).map(Self).map_err(|_| ParseOwnerError)
    }
}

/// The text is not an owner value: 32 lower-case hexadecimal digits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ParseOwnerError;

impl fmt::Display for ParseOwnerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an owner value is 32 lower-case hexadecimal digits")
    }
}

impl core::error::Error for ParseOwnerError {}
