//! Mutates DNS messages for the tests that have `fuzz` in their name. Set, for example,
//! `INPUTS=10000000 SEED=7` for a longer run, or use `npm run fuzz`.

use crate::query::{DNS_HEADER_BYTES, read_u16_be, skip_domain_name};

/// A seeded xorshift random number generator. **Source:** Marsaglia, Xorshift RNGs
pub struct XorshiftRng(u64);

impl XorshiftRng {
    pub fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1)
    }

    pub fn below(&mut self, sides: usize) -> usize {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        usize::try_from(self.0 >> 33).unwrap() % sides
    }

    /// Applies up to three mutations: truncation, duplication of the tail, or a changed byte.
    pub fn mutate(&mut self, message: &mut Vec<u8>) {
        for _ in 0..self.below(4) {
            let at = self.below(message.len());
            match self.below(8) {
                0 => message.truncate(at.max(1)),
                1 => message.extend_from_within(at..),
                2 => message[at] = [0, 0xc0, 0xff, 12][self.below(4)],
                _ => message[at] = u8::try_from(self.below(256)).unwrap(),
            }
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "the environment selects the seed and the length of a fuzz run"
)]
pub fn read_env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().unwrap())
}

/// Parses a DNS message and returns the offset at which its last record ends. Returns `None` if the
/// message is malformed.
pub fn find_dns_message_end(message: &[u8]) -> Option<usize> {
    let mut at = skip_domain_name(message, DNS_HEADER_BYTES)? + 4;
    for _ in 0..[6, 8, 10]
        .iter()
        .map(|at| read_u16_be(message, *at).unwrap())
        .sum()
    {
        let fixed = skip_domain_name(message, at)?;
        at = fixed + 10 + usize::from(read_u16_be(message, fixed + 8)?);
    }
    Some(at)
}
