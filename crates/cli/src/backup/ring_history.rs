//! Recognises a cluster whose ring does not continue the one from which a backup was taken.
//!
//! Within one history, the lineage is constant, epochs and keyspace numbers only increase, and no
//! number is reused.

use rkv_ring::DatabaseMapping;
use serde::{Deserialize, Serialize};

/// The place of a keyspace's backup in the history of the ring.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RingPosition {
    lineage: u64,
    epoch: u64,
    /// The keyspace's number. `None` for a service, or if it was created during the backup.
    pub(super) number: Option<u32>,
}

/// The fields of `GET /v1/keyspaces` that identify the ring and its keyspaces.
#[derive(Debug, Default, Deserialize)]
pub(super) struct RingState {
    /// `None` from an earlier release.
    ring: Option<Header>,
    keyspaces: Vec<NumberedKeyspace>,
}

#[derive(Debug, Deserialize)]
struct Header {
    lineage: u64,
    epoch: u64,
    highest_keyspace: u32,
    #[serde(default)]
    database_0: DatabaseMapping,
}

#[derive(Debug, Deserialize)]
struct NumberedKeyspace {
    name: String,
    number: Option<u32>,
}

impl RingState {
    pub(super) fn database_mapping(&self) -> DatabaseMapping {
        let mapping = self.ring.as_ref().map(|ring| ring.database_0);
        mapping.unwrap_or_default()
    }

    pub(super) fn number(&self, name: &str) -> Option<u32> {
        self.keyspaces.iter().find(|it| it.name == name)?.number
    }

    pub(super) fn position(&self, name: &str) -> Option<RingPosition> {
        self.ring.as_ref().map(|ring| RingPosition {
            lineage: ring.lineage,
            epoch: ring.epoch,
            number: self.number(name),
        })
    }

    /// Returns the evidence, if any, that the cluster has lost the state of `name` at `previous`.
    pub(super) fn loss_since(&self, name: &str, previous: RingPosition) -> Option<&'static str> {
        let ring = self.ring.as_ref()?;
        let is_lost = |number| {
            self.number(name).unwrap_or(ring.highest_keyspace) < number
                || self
                    .keyspaces
                    .iter()
                    .any(|it| it.number == Some(number) && it.name != name)
        };
        if ring.lineage != previous.lineage {
            Some("has been recovered by force")
        } else if previous.number.is_some_and(is_lost) {
            Some("has lost that keyspace")
        } else {
            (ring.epoch < previous.epoch).then_some("has returned to an older ring")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_is_distinguished_from_a_drop_or_a_replacement() {
        let previous = RingPosition {
            lineage: 0,
            epoch: 7,
            number: Some(5),
        };
        for (lineage, epoch, name, number, highest_keyspace, is_lost) in [
            (0, 7, "a", 5, 5, false),
            (0, 9, "a", 6, 6, false),
            (0, 9, "b", 1, 5, false),
            (1, 9, "a", 5, 5, true),
            (0, 6, "a", 5, 5, true),
            (0, 9, "b", 1, 4, true),
            (0, 9, "b", 5, 6, true),
            (0, 9, "a", 4, 9, true),
        ] {
            let state = RingState {
                ring: Some(Header {
                    database_0: DatabaseMapping::default(),
                    lineage,
                    epoch,
                    highest_keyspace,
                }),
                keyspaces: vec![NumberedKeyspace {
                    name: name.to_owned(),
                    number: Some(number),
                }],
            };
            assert_eq!(
                state.loss_since("a", previous).is_some(),
                is_lost,
                "{state:?}"
            );
        }
    }
}
