//! Shares `limits.change_log_bytes` among the change logs of a node.

/// The limit while a store is almost full, if a sixteenth of the usual one is more. It lets
/// consumers that keep up continue.
const MAX_SCARCE_BYTES: u64 = 32 << 20;

/// The space for change logs.
#[derive(Debug)]
pub(crate) struct ChangeSpace {
    /// The limit on the sum of the logs.
    pub(crate) max_bytes: u64,
    /// Whether this node's store is almost full.
    pub(crate) is_low: bool,
    /// The limit on each log.
    share: u64,
}

impl Default for ChangeSpace {
    fn default() -> ChangeSpace {
        ChangeSpace {
            max_bytes: u64::MAX,
            is_low: false,
            share: u64::MAX,
        }
    }
}

impl ChangeSpace {
    /// Returns the limit on each log.
    pub(crate) fn share(&self) -> u64 {
        self.share
    }

    /// Divides the space: small logs keep their size, and the largest share the rest equally.
    pub(crate) fn review(&mut self, sizes: impl Iterator<Item = u64>, is_any_store_full: bool) {
        let mut sizes = Vec::from_iter(sizes.filter(|bytes| *bytes > 0));
        sizes.sort_unstable();
        let mut remaining = match self.is_low || is_any_store_full {
            true => MAX_SCARCE_BYTES.min(self.max_bytes / 16),
            false => self.max_bytes,
        };
        self.share = remaining;
        for (index, bytes) in sizes.iter().enumerate() {
            self.share = remaining / (sizes.len() - index) as u64;
            remaining -= self.share.min(*bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn largest_logs_are_trimmed_first() {
        let mut space = ChangeSpace {
            max_bytes: 1_600,
            ..ChangeSpace::default()
        };
        for (sizes, is_full, share) in [
            (&[][..], false, 1_600),
            (&[0, 100, 300], false, 1_500),
            (&[900, 200, 1_000], false, 700),
            (&[900, 20], true, 80),
        ] {
            space.review(sizes.iter().copied(), is_full);
            assert_eq!(space.share(), share, "{sizes:?}");
        }
    }
}
