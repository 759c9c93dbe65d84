//! The operation types of a run and their weights.

use std::fmt;
use std::str::FromStr;

use rand::{Rng, RngExt};

use crate::keys::Keys;

/// A type of measured operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Operation {
    /// Writes a key.
    Put,
    /// Reads a key that may not exist.
    Get,
    /// Reads a key that the same worker has put, and verifies the value.
    GetOwnPuts,
    /// Reads a preloaded key, which must exist.
    Read,
    /// Writes a preloaded key.
    Update,
    /// Writes a new key.
    Insert,
    /// Reads a key and then writes it.
    ReadModifyWrite,
}

impl Operation {
    /// All operation types, in display order.
    pub const ALL: [Operation; 7] = [
        Operation::Put,
        Operation::Get,
        Operation::GetOwnPuts,
        Operation::Read,
        Operation::Update,
        Operation::Insert,
        Operation::ReadModifyWrite,
    ];

    /// Returns the name used in flags and result files.
    pub fn name(self) -> &'static str {
        match self {
            Operation::Put => "put",
            Operation::Get => "get",
            Operation::GetOwnPuts => "get-own-puts",
            Operation::Read => "read",
            Operation::Update => "update",
            Operation::Insert => "insert",
            Operation::ReadModifyWrite => "read-modify-write",
        }
    }

    /// Returns whether the operation only reads.
    pub(crate) fn is_read(self) -> bool {
        matches!(
            self,
            Operation::Get | Operation::GetOwnPuts | Operation::Read
        )
    }

    /// Returns whether the operation requires preloaded keys.
    pub(crate) fn needs_loading(self) -> bool {
        matches!(
            self,
            Operation::Read | Operation::Update | Operation::Insert | Operation::ReadModifyWrite
        )
    }
}

impl fmt::Display for Operation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl FromStr for Operation {
    type Err = String;

    fn from_str(text: &str) -> Result<Operation, String> {
        let mut all = Operation::ALL.into_iter();
        all.find(|operation| operation.name() == text)
            .ok_or_else(|| {
                let names = Operation::ALL.map(Operation::name).join(", ");
                format!("unknown operation {text:?}; expected one of {names}")
            })
    }
}

/// Maximum weight of an operation.
const MAX_WEIGHT: u32 = 1_000_000;

/// Operations and their weights.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mix {
    weights: Vec<(Operation, u32)>,
    total: u32,
}

impl Mix {
    fn new(mut weights: Vec<(Operation, u32)>) -> Mix {
        weights.sort();
        let total = weights.iter().map(|(_, weight)| weight).sum();
        Mix { weights, total }
    }

    /// Returns the operation types, in display order.
    pub fn operations(&self) -> impl Iterator<Item = Operation> + '_ {
        self.weights.iter().map(|(operation, _)| *operation)
    }

    /// Returns whether the mix includes `operation`.
    pub fn has(&self, operation: Operation) -> bool {
        self.operations().any(|it| it == operation)
    }

    /// Picks an operation type at random, by weight.
    pub(crate) fn sample(&self, rng: &mut impl Rng) -> Operation {
        let mut at = rng.random_range(0..self.total);
        for &(operation, weight) in &self.weights {
            if at < weight {
                return operation;
            }
            at -= weight;
        }
        unreachable!("the weights add up to the total")
    }
}

/// Parses, for example, `get-own-puts:3,put:10,get:2`. The default weight is 1.
impl FromStr for Mix {
    type Err = String;

    fn from_str(text: &str) -> Result<Mix, String> {
        let mut weights: Vec<(Operation, u32)> = Vec::new();
        for part in text.split(',') {
            let (name, weight) = part.split_once(':').unwrap_or((part, "1"));
            let operation: Operation = name.trim().parse()?;
            let weight = weight.trim().parse().ok();
            let weight = weight.filter(|weight| (1..=MAX_WEIGHT).contains(weight));
            let weight = weight.ok_or_else(|| {
                format!(
                    "{part:?}: a weight must be a whole number from 1 to {MAX_WEIGHT}, as in put:10"
                )
            })?;
            if weights.iter().any(|(earlier, _)| *earlier == operation) {
                return Err(format!("{operation} is listed twice; give it one weight"));
            }
            weights.push((operation, weight));
        }
        let mix = Mix::new(weights);
        if mix.has(Operation::GetOwnPuts) && !mix.has(Operation::Put) {
            return Err("get-own-puts requires puts: add put:1".to_owned());
        }
        Ok(mix)
    }
}

impl fmt::Display for Mix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (i, (operation, weight)) in self.weights.iter().enumerate() {
            let comma = if i == 0 { "" } else { "," };
            write!(f, "{comma}{operation}:{weight}")?;
        }
        Ok(())
    }
}

/// The YCSB workloads (Cooper et al., SoCC 2010), except for E, which needs range scans.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workload {
    /// 50 % reads, 50 % updates.
    A,
    /// 95 % reads, 5 % updates.
    B,
    /// 100 % reads.
    C,
    /// 95 % reads of the latest keys, 5 % inserts.
    D,
    /// 50 % reads, 50 % read-modify-writes.
    F,
}

impl Workload {
    /// Returns the workload's operation mix.
    pub fn mix(self) -> Mix {
        use Operation::{Insert, Read, ReadModifyWrite, Update};
        Mix::new(match self {
            Workload::A => vec![(Read, 50), (Update, 50)],
            Workload::B => vec![(Read, 95), (Update, 5)],
            Workload::C => vec![(Read, 100)],
            Workload::D => vec![(Read, 95), (Insert, 5)],
            Workload::F => vec![(Read, 50), (ReadModifyWrite, 50)],
        })
    }

    /// Returns the workload's default key distribution.
    pub fn keys(self) -> Keys {
        match self {
            Workload::D => Keys::Latest(Keys::USUAL),
            _ => Keys::Zipfian(Keys::USUAL),
        }
    }
}

impl FromStr for Workload {
    type Err = String;

    fn from_str(text: &str) -> Result<Workload, String> {
        match text.to_ascii_lowercase().as_str() {
            "a" => Ok(Workload::A),
            "b" => Ok(Workload::B),
            "c" => Ok(Workload::C),
            "d" => Ok(Workload::D),
            "f" => Ok(Workload::F),
            "e" => {
                Err("workload e needs range scans, which rkv does not support; use one of a, b, c, d, f".into())
            }
            _ => Err(format!(
                "unknown workload {text:?}; expected one of a, b, c, d, f"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;
    use rand_chacha::ChaCha8Rng;

    use super::*;

    #[test]
    fn parses_mixes_and_workloads() {
        let mix: Mix = "get-own-puts:3,put:10,get:2".parse().unwrap();
        assert_eq!(mix.to_string(), "put:10,get:2,get-own-puts:3");
        assert_eq!("put".parse::<Mix>().unwrap().to_string(), "put:1");
        for (wrong, why) in [
            ("", "one of put, get"),
            ("putt:1", "one of put, get"),
            ("put:0", "a weight must be"),
            ("put:-1", "a weight must be"),
            ("put:1000001", "a weight must be"),
            ("put:1,put:2", "twice"),
            ("get-own-puts:3,get:1", "add put:1"),
        ] {
            let error = wrong.parse::<Mix>().unwrap_err();
            assert!(error.contains(why), "{wrong}: {error}");
        }
        for (wrong, why) in [
            ("e", "scans"),
            ("x", "one of a, b"),
            ("", "unknown workload"),
        ] {
            let error = wrong.parse::<Workload>().unwrap_err();
            assert!(error.contains(why), "{wrong}: {error}");
        }
    }

    #[test]
    fn operations_are_sampled_by_weight() {
        const SAMPLES: u32 = 15_000;
        let mix: Mix = "get-own-puts:3,put:10,get:2".parse().unwrap();
        let mut rng = ChaCha8Rng::seed_from_u64(7);
        let mut counts = [0u32; Operation::ALL.len()];
        for _ in 0..SAMPLES {
            counts[mix.sample(&mut rng) as usize] += 1;
        }
        for (operation, weight) in &mix.weights {
            let (count, expected) = (counts[*operation as usize], SAMPLES * weight / 15);
            let off = count.abs_diff(expected);
            assert!(off < expected / 10, "{operation}: {count} of {SAMPLES}");
        }
    }
}
