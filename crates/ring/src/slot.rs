//! Maps keys to slots, and slots to partitions.
//!
//! A key's slot is computed as in Redis Cluster: the CRC16 of the key or of its `{hashtag}`, modulo
//! 16384. A partition is a contiguous range of slots. The ring can therefore be described to Redis
//! clients as slot ranges, and doubling the partition count splits each partition in place.

use memchr::memchr;
use serde::{Deserialize, Serialize};
use std::sync::LazyLock;

/// The number of hash slots, as in Redis Cluster.
pub const SLOTS: u16 = 16384;

/// A hash slot, from 0 to 16383. The range is checked on deserialization.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u16", into = "u16")]
pub struct Slot(pub u16);

impl TryFrom<u16> for Slot {
    type Error = NotASlot;
    fn try_from(slot: u16) -> Result<Slot, NotASlot> {
        match slot < SLOTS {
            true => Ok(Slot(slot)),
            false => Err(NotASlot(slot)),
        }
    }
}

impl From<Slot> for u16 {
    fn from(slot: Slot) -> u16 {
        slot.0
    }
}

/// The error for a slot number that is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("a slot is a number below {SLOTS}, not {0}")]
pub struct NotASlot(pub u16);

impl Slot {
    /// Returns the slot of `key`: the CRC16 (XMODEM) of its hashtag, or of the whole key if it has
    /// none, modulo 16384.
    ///
    /// The hashtag is the text between the first `{` and the next `}`, unless that is empty.
    pub fn of(key: &[u8]) -> Slot {
        Slot(crc16(hashtag(key)) % SLOTS)
    }
}

fn hashtag(key: &[u8]) -> &[u8] {
    let Some(open) = memchr(b'{', key) else {
        return key;
    };
    let rest = &key[open + 1..];
    match memchr(b'}', rest) {
        Some(length) if length > 0 => &rest[..length],
        _ => key,
    }
}

/// Slicing-by-4 tables. Entry `[n][b]` is the CRC of byte `b` followed by `n` zero bytes.
static CRC16: [[u16; 256]; 4] = {
    let mut tables = [[0; 256]; 4];
    let mut byte = 0;
    while byte < 256 {
        let mut crc = (byte as u16) << 8;
        let mut bit = 0;
        while bit < 32 {
            crc = (crc << 1) ^ (0x1021 * (crc >> 15));
            bit += 1;
            if bit % 8 == 0 {
                tables[bit / 8 - 1][byte] = crc;
            }
        }
        byte += 1;
    }
    tables
};

/// Processes four bytes per step, which shortens the dependency chain between table lookups.
fn crc16(bytes: &[u8]) -> u16 {
    let (fours, rest) = bytes.as_chunks::<4>();
    let crc = fours.iter().fold(0u16, |crc, &[a, b, c, d]| {
        let [high, low] = crc.to_be_bytes();
        let bytes = [d, c, b ^ low, a ^ high];
        let left = CRC16.iter().zip(bytes);
        left.fold(0, |crc, (table, byte)| crc ^ table[usize::from(byte)])
    });
    rest.iter().fold(crc, |crc, byte| {
        let [high, low] = crc.to_be_bytes();
        (u16::from(low) << 8) ^ CRC16[0][usize::from(high ^ byte)]
    })
}

/// A contiguous range of slots, numbered from 0.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(transparent)]
pub struct Partition(pub u16);

impl Partition {
    /// Returns the partition's index in a table of replica sets.
    pub fn index(self) -> usize {
        usize::from(self.0)
    }
}

impl std::fmt::Display for Partition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// Every slot is the slot of a decimal number below this one.
const TAG_LIMIT: u32 = 110_000;

/// The smallest decimal number that hashes to each slot.
static SLOT_TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let mut tags = vec![0; usize::from(SLOTS)];
    for tag in (0..TAG_LIMIT).rev() {
        tags[usize::from(Slot::of(tag.to_string().as_bytes()).0)] = tag;
    }
    tags
});

impl Slot {
    /// Returns the hash tag, with its braces, that puts a key into this slot. It is the smallest
    /// such decimal number. Stored keys depend on that.
    #[doc(hidden)]
    pub fn hash_tag(self) -> String {
        format!("{{{}}}", SLOT_TAGS[usize::from(self.0)])
    }
}

/// Q, the number of partitions of a ring: a power of two from 8 to 16384.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "u16", into = "u16")]
pub struct PartitionCount(u16);

impl PartitionCount {
    /// Validates `count`. Fails unless it is a power of two from 8 to 16384.
    pub fn new(count: u16) -> Result<PartitionCount, NotAPartitionCount> {
        if count.is_power_of_two() && (8..=SLOTS).contains(&count) {
            Ok(PartitionCount(count))
        } else {
            Err(NotAPartitionCount(count))
        }
    }

    /// Returns the number of partitions.
    pub fn get(self) -> u16 {
        self.0
    }

    /// Returns the partition that contains `slot`.
    pub fn partition_of(self, slot: Slot) -> Partition {
        Partition((u32::from(slot.0) * u32::from(self.0) / u32::from(SLOTS)) as u16)
    }

    /// Returns the slot range of `partition`.
    pub fn slots(self, partition: Partition) -> std::ops::RangeInclusive<u16> {
        let width = SLOTS / self.0;
        let first = partition.0 * width;
        first..=first + (width - 1)
    }

    /// Returns the number of parts that each partition splits into to reach `more`, or `None` if
    /// `more` is not larger.
    pub fn splits_into(self, more: PartitionCount) -> Option<u16> {
        (more.0 > self.0).then(|| more.0 / self.0)
    }

    /// Returns all partitions in order.
    pub fn partitions(self) -> impl Iterator<Item = Partition> + Clone {
        (0..self.0).map(Partition)
    }
}

impl TryFrom<u16> for PartitionCount {
    type Error = NotAPartitionCount;
    fn try_from(count: u16) -> Result<Self, Self::Error> {
        PartitionCount::new(count)
    }
}

impl From<PartitionCount> for u16 {
    fn from(count: PartitionCount) -> u16 {
        count.0
    }
}

/// The error for a partition count that is not a power of two from 8 to 16384.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("ring.partitions must be a power of two from 8 to 16384, not {0}")]
pub struct NotAPartitionCount(pub u16);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_match_redis_cluster() {
        for (key, slot) in [
            ("foo", 12182),
            ("bar", 5061),
            ("hello", 866),
            ("123456789", 12739),
            ("{user1000}.following", 3443),
            ("{user1000}.followers", 3443),
            ("foo{}{bar}", 8363),
            ("foo{{bar}}zap", 4015),
            ("foo{bar}{zap}", 5061),
            ("", 0),
        ] {
            assert_eq!(Slot::of(key.as_bytes()), Slot(slot), "{key}");
        }
    }

    #[test]
    fn every_slot_belongs_to_exactly_one_partition() {
        for q in [8u16, 16, 64, 1024, 16384] {
            let q = PartitionCount::new(q).unwrap();
            let mut next = 0;
            for p in q.partitions() {
                let slots = q.slots(p);
                assert_eq!(*slots.start(), next);
                for s in slots.clone() {
                    assert_eq!(q.partition_of(Slot(s)), p);
                }
                next = slots.end() + 1;
            }
            assert_eq!(next, SLOTS);
        }
        for bad in [0, 1, 4, 12, 100, 16385, 32768] {
            assert_eq!(PartitionCount::new(bad), Err(NotAPartitionCount(bad)));
        }
    }
}
