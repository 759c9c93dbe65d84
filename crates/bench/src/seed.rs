//! Seeds the random numbers of a run.

use std::fmt;
use std::str::FromStr;

use rand::SeedableRng;
use rand_chacha::ChaCha8Rng;

/// Maximum number of integers in a seed, given the generator's 256-bit key.
const MAX_NUMBERS: usize = 4;

/// The seed for all random choices of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seed {
    numbers: [u64; MAX_NUMBERS],
    given: usize,
}

impl Seed {
    /// Returns the independent, deterministic random stream of one worker in one round.
    pub(crate) fn rng(&self, round: u32, worker: u32) -> ChaCha8Rng {
        let mut rng = ChaCha8Rng::from_seed(self.bytes());
        rng.set_stream((u64::from(round) << 32) | u64::from(worker));
        rng
    }

    fn bytes(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        for (slot, number) in bytes.as_chunks_mut::<8>().0.iter_mut().zip(self.numbers) {
            slot.copy_from_slice(&number.to_le_bytes());
        }
        bytes
    }
}

/// Parses one to four comma-separated integers, such as `1,4,3`.
impl FromStr for Seed {
    type Err = String;

    fn from_str(text: &str) -> Result<Seed, String> {
        let wrong = || {
            format!("a seed must be one to {MAX_NUMBERS} whole numbers, as in 1,4,3, not {text:?}")
        };
        let mut numbers = [0; MAX_NUMBERS];
        let mut given = 0;
        for part in text.split(',') {
            let slot = numbers.get_mut(given).ok_or_else(wrong)?;
            *slot = part.trim().parse().map_err(|_| wrong())?;
            given += 1;
        }
        Ok(Seed { numbers, given })
    }
}

impl fmt::Display for Seed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers = self.numbers[..self.given].iter().map(u64::to_string);
        f.write_str(&numbers.collect::<Vec<_>>().join(","))
    }
}

#[cfg(test)]
mod tests {
    use rand::RngExt;

    use super::*;

    #[test]
    fn streams_differ_by_seed_round_and_worker() {
        let sample = |text: &str, round, worker| -> u64 {
            text.parse::<Seed>().unwrap().rng(round, worker).random()
        };
        let first = sample("1,4,3", 0, 0);
        assert_eq!(first, sample("1,4,3", 0, 0));
        for other in [
            sample("1,4,4", 0, 0),
            sample("1,4,3", 0, 1),
            sample("1,4,3", 1, 0),
        ] {
            assert_ne!(first, other);
        }
        assert_eq!("1, 4,3".parse::<Seed>().unwrap().to_string(), "1,4,3");
        for wrong in ["", "x", "1,", "1,2,3,4,5", "-1", "1.5"] {
            assert!(
                wrong.parse::<Seed>().unwrap_err().contains("whole numbers"),
                "{wrong}"
            );
        }
    }
}
