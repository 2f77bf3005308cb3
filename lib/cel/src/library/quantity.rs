//! The Kubernetes quantity library.

use std::cmp::Ordering;

use api::meta::quantity::Quantity;

use crate::value::{CallResult, Cel};

/// Beyond the range of a double. Bounds the work of aligning two amounts.
const MAX_EXPONENT: i32 = 400;
/// Keeps the product of the digits and a binary suffix within an `i128`.
const MAX_DIGITS: usize = 20;
/// The most digits that Kubernetes holds in 64 bits: `maxInt64Factors` in apimachinery's `pkg/api/resource`.
const MAX_COMPACT_DIGITS: usize = 18;
/// The same for an amount with a binary suffix, whose every factor of 1024 counts as three digits. `ParseQuantity`
/// requires that the precision, `15 - digits - bits * 3 / 10 - 1`, is not negative.
const MAX_COMPACT_BINARY_DIGITS: usize = 14;
/// The exponent of `n`, the smallest unit.
const NANO: i32 = -9;
/// Digits below this can be multiplied by ten, and added, within an `i128`.
const SCALABLE_LIMIT: u128 = 10_u128.pow(36);

/// A quantity as it was written: `digits` × 10^`exponent`. Unlike [`Quantity`] it exceeds 64 bits, and tells `1000m`
/// from `1`, of which only the latter is an integer in Kubernetes.
#[derive(Clone, Copy, Debug)]
pub struct Amount {
    digits: i128,
    exponent: i32,
    /// Whether Kubernetes holds the amount in 64 bits. No other amount converts to an int.
    is_compact: bool,
}

impl Amount {
    fn parse(text: &str) -> Result<Amount, String> {
        text.parse::<Quantity>().map_err(|error| error.to_string())?;
        let unsigned = text.trim_start_matches(['+', '-']);
        let (number, suffix) = unsigned.split_at(unsigned.find(char::is_alphabetic).unwrap_or(unsigned.len()));
        let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
        let length = whole.trim_start_matches('0').len().max(1) + fraction.len();
        let binary =
            ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].iter().position(|unit| *unit == suffix).map(|index| index + 1);
        let power = match ["n", "u", "m", "", "k", "M", "G", "T", "P", "E"].iter().position(|unit| *unit == suffix) {
            Some(index) => NANO + 3 * index as i32,
            None => suffix.get(1..).and_then(|power| power.parse().ok()).unwrap_or(0),
        };
        let all_digits = [whole, fraction].concat();
        let significant = all_digits.trim_start_matches('0');
        let (kept, dropped) = significant.split_at_checked(MAX_DIGITS).unwrap_or((significant, ""));
        let mut digits = kept.parse::<u128>().unwrap_or(0) << (10 * binary.unwrap_or(0));
        let mut exponent =
            power.saturating_add(dropped.len() as i32 - fraction.len() as i32).clamp(-MAX_EXPONENT, MAX_EXPONENT);
        let has_few_digits = match binary {
            Some(power_of_1024) => fraction.is_empty() && length + 3 * power_of_1024 <= MAX_COMPACT_BINARY_DIGITS,
            None => length <= MAX_COMPACT_DIGITS,
        };
        let is_compact = has_few_digits && exponent >= NANO;
        // Other amounts are rounded up to nanos.
        while exponent < NANO {
            digits = digits.div_ceil(10);
            exponent += 1;
        }
        while !is_compact && exponent > NANO && digits < SCALABLE_LIMIT {
            digits *= 10;
            exponent -= 1;
        }
        let mut amount = Amount { digits: digits as i128, exponent, is_compact };
        if binary.is_some() && amount.compare(i64::MAX.into()).is_gt() {
            amount = Amount { is_compact: false, ..Amount::from(i64::MAX) };
        }
        Ok(if text.starts_with('-') { amount.negated() } else { amount })
    }

    pub fn compare(self, other: Amount) -> Ordering {
        self.plus(other.negated()).digits.cmp(&0)
    }

    fn negated(self) -> Amount {
        Amount { digits: self.digits.saturating_neg(), ..self }
    }

    /// Adds exactly as long as the sum has at most 37 digits.
    fn plus(self, other: Amount) -> Amount {
        let is_compact = self.is_compact && other.is_compact;
        if is_compact && (self.digits == 0 || other.digits == 0) {
            return if other.digits == 0 { self } else { other };
        }
        let (mut coarse, mut fine) = if self.exponent > other.exponent { (self, other) } else { (other, self) };
        while coarse.exponent > fine.exponent {
            if coarse.digits.unsigned_abs() < SCALABLE_LIMIT {
                coarse.digits *= 10;
                coarse.exponent -= 1;
            } else {
                fine.digits /= 10;
                fine.exponent += 1;
            }
        }
        let digits = coarse.digits.saturating_add(fine.digits);
        let fits = i64::try_from(digits).is_ok() && i64::try_from(coarse.digits).is_ok();
        Amount { digits, exponent: fine.exponent, is_compact: is_compact && fits }
    }

    fn integer(self) -> Option<i64> {
        let digits = i64::try_from(self.digits).ok().filter(|_| self.is_compact && self.exponent >= 0)?;
        (0..self.exponent).try_fold(digits, |number, _| number.checked_mul(10))
    }

    fn approximate(self) -> f64 {
        self.digits as f64 * format!("1e{}", self.exponent).parse().unwrap_or(f64::NAN)
    }
}

impl From<i64> for Amount {
    fn from(units: i64) -> Amount {
        Amount { digits: units.into(), exponent: 0, is_compact: true }
    }
}

pub fn call(name: &str, args: &[Cel]) -> CallResult {
    Ok(Some(match (name, args) {
        ("quantity", [Cel::String(text)]) => Cel::Quantity(Amount::parse(text)?),
        ("isQuantity", [Cel::String(text)]) => Cel::Bool(Amount::parse(text).is_ok()),
        ("isInteger", [Cel::Quantity(amount)]) => Cel::Bool(amount.integer().is_some()),
        ("asInteger", [Cel::Quantity(amount)]) => Cel::Int(amount.integer().ok_or("cannot convert value to integer")?),
        ("sign", [Cel::Quantity(amount)]) => Cel::Int(amount.digits.signum() as i64),
        ("asApproximateFloat", [Cel::Quantity(amount)]) => Cel::Double(amount.approximate()),
        ("add", [Cel::Quantity(lhs), Cel::Quantity(rhs)]) => Cel::Quantity(lhs.plus(*rhs)),
        ("add", [Cel::Quantity(lhs), Cel::Int(rhs)]) => Cel::Quantity(lhs.plus(Amount::from(*rhs))),
        ("sub", [Cel::Quantity(lhs), Cel::Quantity(rhs)]) => Cel::Quantity(lhs.plus(rhs.negated())),
        ("sub", [Cel::Quantity(lhs), Cel::Int(rhs)]) => Cel::Quantity(lhs.plus(Amount::from(*rhs).negated())),
        ("isLessThan", [Cel::Quantity(lhs), Cel::Quantity(rhs)]) => Cel::Bool(lhs.compare(*rhs).is_lt()),
        ("isGreaterThan", [Cel::Quantity(lhs), Cel::Quantity(rhs)]) => Cel::Bool(lhs.compare(*rhs).is_gt()),
        ("compareTo", [Cel::Quantity(lhs), Cel::Quantity(rhs)]) => Cel::Int(lhs.compare(*rhs) as i64),
        _ => return Ok(None),
    }))
}
