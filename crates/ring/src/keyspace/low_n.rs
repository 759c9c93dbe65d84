//! Finds the keyspaces that use only the first positions of each replica set.

use crate::ring::Ring;

impl Ring {
    /// Returns the highest n below N that a keyspace uses, or is changing from or to. Such a
    /// keyspace has its data only in the first n positions of each replica set.
    pub(crate) fn highest_low_n(&self) -> Option<u8> {
        let keyspaces = self.keyspaces.all().map(|(_, keyspace)| keyspace);
        let properties = keyspaces
            .flat_map(|keyspace| [Some(keyspace.properties), keyspace.previous_properties()]);
        let counts = properties.filter_map(|properties| properties?.n);
        let counts = counts.chain(self.low_default_n);
        counts.filter(|n| *n < self.replicas).max()
    }

    /// Returns whether owners change positions only by handoffs, because a keyspace uses fewer than
    /// N positions.
    #[doc(hidden)]
    pub fn keeps_order(&self) -> bool {
        self.highest_low_n().is_some()
    }
}
