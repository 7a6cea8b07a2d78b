//! The 4-byte registers of the nf_tables virtual machine.

use serde::{Deserialize, Serialize};

/// A 4-byte nf_tables register, `NFT_REG32_00` (8) to `NFT_REG32_15` (23). A longer value continues
/// in the following registers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(try_from = "u32", into = "u32")]
pub struct Register(u32);

/// The error for a number that is not a valid nf_tables register.
#[derive(Debug, thiserror::Error)]
#[error("{0} is not a register: expected 8 to 23")]
pub struct InvalidRegisterError(u32);

/// The number of the first 32-bit register, `NFT_REG32_00`.
const FIRST: u32 = 8;
/// The number of the last 32-bit register, `NFT_REG32_15`.
const LAST: u32 = 23;
/// The numbers of the 16-byte registers `NFT_REG_1` to `NFT_REG_4`. Each overlays four consecutive
/// 4-byte registers.
const WIDE: std::ops::RangeInclusive<u32> = 1..=4;

impl TryFrom<u32> for Register {
    type Error = InvalidRegisterError;

    fn try_from(number: u32) -> Result<Self, InvalidRegisterError> {
        if (FIRST..=LAST).contains(&number) {
            Ok(Self(number))
        } else {
            Err(InvalidRegisterError(number))
        }
    }
}

impl From<Register> for u32 {
    fn from(register: Register) -> Self {
        register.0
    }
}

impl Register {
    /// Returns the number by which the kernel refers to this register when it dumps a rule. Every
    /// fourth 4-byte register is also the start of a legacy 16-byte register (`NFT_REG_1` to
    /// `NFT_REG_4`), and the kernel then reports the legacy number.
    #[must_use]
    pub const fn wire(self) -> u32 {
        if self.0.is_multiple_of(4) {
            (self.0 - FIRST) / 4 + 1
        } else {
            self.0
        }
    }

    /// Converts a register number from a dump.
    #[must_use]
    pub fn from_wire(number: u32) -> Option<Self> {
        if WIDE.contains(&number) {
            Some(Self(FIRST + (number - 1) * 4))
        } else {
            Self::try_from(number).ok()
        }
    }
}
