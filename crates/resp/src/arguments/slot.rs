//! Parses the arguments of CLUSTER COUNTKEYSINSLOT and GETKEYSINSLOT.

use bytes::Bytes;

use crate::{CommandError, integer};

/// The number of hash slots.
const SLOTS: i64 = 16_384;

/// A query for the keys in one slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SlotKeys {
    /// CLUSTER COUNTKEYSINSLOT
    Count {
        /// The slot to count.
        slot: u16,
    },
    /// CLUSTER GETKEYSINSLOT
    List {
        /// The slot to list.
        slot: u16,
        /// The maximum number of keys.
        most: u32,
    },
}

impl SlotKeys {
    /// Parses the arguments of COUNTKEYSINSLOT.
    pub fn count(args: &[Bytes]) -> Result<SlotKeys, CommandError> {
        let slot = slot(number(args, 0)?).ok_or(CommandError::Slot)?;
        Ok(SlotKeys::Count { slot })
    }

    /// Parses the arguments of GETKEYSINSLOT.
    pub fn list(args: &[Bytes]) -> Result<SlotKeys, CommandError> {
        let (slot_number, limit) = (number(args, 0)?, number(args, 1)?);
        let slot = slot(slot_number).filter(|_| limit >= 0);
        let slot = slot.ok_or(CommandError::SlotOrNumber)?;
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        Ok(SlotKeys::List { slot, most: limit })
    }
}

fn number(args: &[Bytes], at: usize) -> Result<i64, CommandError> {
    let text = args.get(at).ok_or(CommandError::NotInteger)?;
    integer::parse(text).ok_or(CommandError::NotInteger)
}

fn slot(number: i64) -> Option<u16> {
    let is_slot = (0..SLOTS).contains(&number);
    is_slot.then_some(u16::try_from(number).ok()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn args(line: &str) -> crate::Args {
        let words = line.split_ascii_whitespace();
        words
            .map(|word| bytes::Bytes::copy_from_slice(word.as_bytes()))
            .collect()
    }

    #[test]
    fn slot_and_count_validation_matches_redis() {
        let slot = 16_383;
        assert_eq!(
            SlotKeys::count(&args("16383")),
            Ok(SlotKeys::Count { slot })
        );
        assert_eq!(SlotKeys::count(&args("16384")), Err(CommandError::Slot));
        assert_eq!(SlotKeys::count(&args("-1")), Err(CommandError::Slot));
        assert_eq!(SlotKeys::count(&args("x")), Err(CommandError::NotInteger));
        let most = u32::MAX;
        let all = SlotKeys::list(&args("16383 99999999999"));
        assert_eq!(all, Ok(SlotKeys::List { slot, most }));
        for line in ["16384 1", "1 -1"] {
            assert_eq!(SlotKeys::list(&args(line)), Err(CommandError::SlotOrNumber));
        }
        assert_eq!(SlotKeys::list(&args("1 x")), Err(CommandError::NotInteger));
    }
}
