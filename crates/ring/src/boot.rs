//! Boot IDs, which order the boots of one data directory.
//!
//! A boot ID consists of a boot counter and two random nonces, one for this boot and one for the
//! previous boot. A directory restored from a backup resumes counting at the old value, so it may
//! repeat a count that peers have already seen. The nonces tell the two histories apart.

/// Width of each nonce in bits.
const NONCE_BITS: u32 = 16;

/// Returns the boot ID that follows `before`, which is 0 on the first boot. `drawn` is a random
/// nonce.
pub fn next(before: u64, drawn: u16) -> u64 {
    (count(before) + 1) << (2 * NONCE_BITS) | nonce(before) << NONCE_BITS | u64::from(drawn)
}

/// Returns the number of boots up to and including `boot`.
pub fn count(boot: u64) -> u64 {
    boot >> (2 * NONCE_BITS)
}

/// Returns whether `boot` cannot be a successor of `seen`, another boot ID of the same data
/// directory. A boot ID is not outdated relative to itself.
pub fn is_outdated(boot: u64, seen: u64) -> bool {
    let is_next = count(boot) == count(seen) + 1;
    let follows = previous_nonce(boot) == nonce(seen);
    boot != seen && (count(boot) <= count(seen) || (is_next && !follows))
}

fn nonce(boot: u64) -> u64 {
    boot & ((1 << NONCE_BITS) - 1)
}

fn previous_nonce(boot: u64) -> u64 {
    nonce(boot >> NONCE_BITS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_boot_count_is_outdated() {
        let saved = next(next(0, 7), 9);
        assert_eq!(count(saved), 2);
        let (latest, restored) = (next(saved, 3), next(saved, 50_000));
        assert!(is_outdated(restored, latest) && is_outdated(saved, latest));
        assert!(!is_outdated(latest, saved) && !is_outdated(latest, latest));
        assert!(is_outdated(restored, next(latest, 0)));
    }

    #[test]
    fn successor_of_repeated_boot_count_is_outdated() {
        let saved = next(0, 7);
        let (latest, restored) = (next(saved, 3), next(saved, 50_000));
        assert!(is_outdated(next(restored, 8), latest));
        assert!(!is_outdated(next(latest, 8), latest));
        assert!(!is_outdated(next(next(latest, 8), 9), latest));
    }
}
