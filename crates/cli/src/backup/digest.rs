//! The number and the digest of a keyspace's keys, as they were exported.
//!
//! The checksums of the files show that they are undamaged. These figures also show that merging all
//! layers gives the exported state again.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128_with_seed;

/// A summary of a set of keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Contents {
    pub(super) keys: u64,
    /// The sum of the keys' digests, which a resumed backup can continue.
    #[serde(with = "hex")]
    digest: u128,
}

/// The XXH3 hash of a key's last line, seeded with the lower half of that of its earlier lines.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct KeyDigest(u128);

impl KeyDigest {
    pub(super) fn add(&mut self, line: &[u8]) {
        self.0 = xxh3_128_with_seed(line, self.0 as u64);
    }
}

mod hex {
    use serde::{Deserialize, Deserializer, Serializer, de};

    pub(super) fn serialize<S: Serializer>(digest: &u128, to: S) -> Result<S::Ok, S::Error> {
        to.serialize_str(&format!("{digest:032x}"))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<u128, D::Error> {
        u128::from_str_radix(&String::deserialize(from)?, 16).map_err(de::Error::custom)
    }
}

impl Contents {
    pub(super) fn add(&mut self, key: KeyDigest) {
        self.keys += 1;
        self.digest = self.digest.wrapping_add(key.0);
    }
}
