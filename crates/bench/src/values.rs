//! Generates the values of a run.
//!
//! All values are slices of one pool of random bytes, so a value needs no copy and is identified by
//! its offset and length. Values are incompressible, and two are equal with a probability of about
//! one in a million.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use rand::{Rng, RngExt};

#[doc(hidden)]
pub use crate::compat::values_names::*;

/// Maximum value size in bytes: the limit of the wire protocol. A node with a lower
/// `limits.value_bytes` rejects larger values with an error.
pub const MAX_VALUE_BYTES: u32 = 64 << 20;
/// Number of offsets in the pool at which a value may start.
const OFFSETS: u32 = 1 << 20;

/// The distribution of value sizes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Values {
    /// `fixed_bin:100`: a fixed size in bytes.
    Fixed(u32),
    /// `uniform:A:B`: uniformly distributed from A to B bytes.
    Uniform(u32, u32),
}

/// Parses, for example, `fixed_bin:100` or `uniform:10:1000`.
impl FromStr for Values {
    type Err = String;

    fn from_str(text: &str) -> Result<Values, String> {
        let length = |text: &str| {
            let length: Option<u32> = text.parse().ok();
            length
                .filter(|length| *length <= MAX_VALUE_BYTES)
                .ok_or_else(|| {
                    format!(
                        "a length must be a whole number of bytes up to {MAX_VALUE_BYTES}, not {text:?}"
                    )
                })
        };
        let parts: Vec<&str> = text.split(':').collect();
        match parts[..] {
            ["fixed_bin", bytes] => Ok(Values::Fixed(length(bytes)?)),
            ["uniform", from, to] => {
                let (from, to) = (length(from)?, length(to)?);
                if from > to {
                    return Err(format!(
                        "the minimum comes first: did you mean uniform:{to}:{from}?"
                    ));
                }
                Ok(Values::Uniform(from, to))
            }
            _ => Err(format!(
                "values must be fixed_bin:100 (bytes) or uniform:10:1000 (from, to), not {text:?}"
            )),
        }
    }
}

impl fmt::Display for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Values::Fixed(bytes) => write!(f, "fixed_bin:{bytes}"),
            Values::Uniform(from, to) => write!(f, "uniform:{from}:{to}"),
        }
    }
}

impl Values {
    /// Picks a random value.
    pub(crate) fn sample(self, rng: &mut impl Rng) -> ValueRef {
        let length = match self {
            Values::Fixed(length) => length,
            Values::Uniform(from, to) => rng.random_range(from..=to),
        };
        ValueRef {
            offset: rng.random_range(0..OFFSETS),
            length,
        }
    }

    fn longest(self) -> u32 {
        match self {
            Values::Fixed(length) => length,
            Values::Uniform(_, to) => to,
        }
    }
}

/// The location of a value in the pool.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ValueRef {
    offset: u32,
    length: u32,
}

/// The random bytes from which all values must be sliced.
#[derive(Debug, Clone)]
pub(crate) struct Pool(Bytes);

impl Pool {
    pub(crate) fn new(values: Values, rng: &mut impl Rng) -> Pool {
        let mut bytes = vec![0; OFFSETS as usize + values.longest() as usize];
        rng.fill_bytes(&mut bytes);
        Pool(bytes.into())
    }

    pub(crate) fn value(&self, value_ref: ValueRef) -> Bytes {
        let offset = value_ref.offset as usize;
        self.0.slice(offset..offset + value_ref.length as usize)
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn values_have_requested_sizes() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        for (text, from, to) in [
            ("fixed_bin:100", 100, 100),
            ("fixed_bin:0", 0, 0),
            ("uniform:5:9", 5, 9),
        ] {
            let values: Values = text.parse().unwrap();
            assert_eq!(values.to_string(), text);
            let pool = Pool::new(values, &mut rng);
            let lengths: Vec<usize> = (0..1000)
                .map(|_| pool.value(values.sample(&mut rng)).len())
                .collect();
            assert_eq!(lengths.iter().min(), Some(&from), "{text}");
            assert_eq!(lengths.iter().max(), Some(&to), "{text}");
            let last = ValueRef {
                offset: OFFSETS - 1,
                length: values.longest(),
            };
            assert_eq!(pool.value(last).len(), to);
        }
        for (wrong, why) in [
            ("", "values must be"),
            ("fixed_bin", "values must be"),
            ("fixed_bin:many", "a length must be"),
            ("fixed_bin:-1", "a length must be"),
            ("fixed_bin:67108865", "a length must be"),
            ("uniform:9:5", "did you mean uniform:5:9?"),
            ("uniform:9", "values must be"),
        ] {
            let error = wrong.parse::<Values>().unwrap_err();
            assert!(error.contains(why), "{wrong}: {error}");
        }
    }
}
