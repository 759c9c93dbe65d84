//! The log of a quorum keyspace: its records, its replicated state, and the requests that change them.
//!
//! The log is a Raft keyspace with one shard. A record has the usual [format](RecordContents). Its
//! writes are an [`Info`] under [`INFO_KEY`], and entries of the quorum keyspace under their store
//! keys. A page of a base has the same items. Entries merge in any order, and any number of times.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::protocol::{decode, encode};
use crate::{Endpoint, Error, Record, RecordContents, Transport};

/// The first byte of the requests of this module. No MessagePack value starts with it.
pub const TAG: u8 = 0xc1;
/// The start of the store keys of all quorum keyspaces: the data space and the key-value service.
pub const ENTRY_PREFIX: [u8; 2] = [1, 1];
/// The key of an [`Info`]. It has the form of an entry's key, in a keyspace that cannot exist.
pub const INFO_KEY: &[u8] = b"\x01\x01\0\0\x7f\xff\xff\xff\0\0\0\0\0\0";
/// The export counts as stalled once the log's complete time is this old.
pub const STALL_MS: u64 = 5_000;

/// A store key and its encoded object.
pub type Entry = (Bytes, Bytes);

/// A site's proof that no later record has a version which certain writes have replaced.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Marker {
    /// The site's own writes before this Unix time are on all its replicas, and in earlier records.
    pub time_ms: u64,
    /// The `time_ms` of the other site's last marker that was applied before the proof began.
    pub echo_ms: u64,
    /// The number of the other site's keyspace that the echo refers to.
    pub echo_of: u32,
    /// The ID of the sites' pairing.
    pub pairing: u64,
}

/// The part of a record, or of a page of a base, that is not an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Info {
    /// The highest flush watermark so far.
    pub floor: u64,
    /// Whether this record has raised it.
    pub flushes: bool,
    /// [`LogState::complete_ms`] before this record.
    pub complete_ms: u64,
    /// The marker that this record logs.
    pub marker: Option<Marker>,
}

/// The contents of a record, or of pages of a base.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Batch {
    /// The last [`Info`]. A part of a page may have none, and then has the default.
    pub info: Info,
    /// The entries, with the number of the source's keyspace in their keys.
    pub entries: Vec<Entry>,
}

impl Batch {
    /// Decodes a record. Writes outside [`ENTRY_PREFIX`] are skipped.
    pub fn of_record(record: &Record) -> Result<Batch, Error> {
        let RecordContents { writes, .. } = record.contents()?;
        let writes = writes
            .into_iter()
            .filter(|it| it.0.starts_with(&ENTRY_PREFIX));
        Batch::of_items(writes.map(|(key, value)| (key, value.unwrap_or_default())))
    }

    /// Decodes the output of [`Batch::into_items`]. The entries are not validated.
    pub fn of_items(items: impl IntoIterator<Item = Entry>) -> Result<Batch, Error> {
        let mut batch = Batch::default();
        for (key, value) in items {
            match key == INFO_KEY {
                true => batch.info = decode(&value)?,
                false => batch.entries.push((key, value)),
            }
        }
        Ok(batch)
    }

    /// Returns the writes of a record, or the entries of a page.
    pub fn into_items(self) -> impl Iterator<Item = Entry> {
        std::iter::once((Bytes::from_static(INFO_KEY), encode(&self.info))).chain(self.entries)
    }
}

/// The replicated state of a log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct LogState {
    /// The highest flush watermark.
    pub floor: u64,
    /// The last watermark whose surviving entries have been logged again, for watches.
    pub relogged_floor: u64,
    /// The log has all writes that were acknowledged before this Unix time; 0 at first.
    pub complete_ms: u64,
    /// Whether the last [`Action::Progress`] found the export stalled.
    pub is_stalled: bool,
    /// The number of markers.
    pub generation: u64,
    /// The last marker.
    pub marker: Marker,
    /// The state of the follower that applies the other site's log to this keyspace.
    pub checkpoint: Bytes,
    /// The number of checkpoints so far.
    pub revision: u64,
    /// The Unix time up to which the other site needs no tombstones.
    pub horizon_ms: u64,
    /// The revision that last changed it. Replicas reject the entries of earlier revisions.
    pub horizon_revision: u64,
    /// This keyspace has all writes that the other site acknowledged before this Unix time.
    pub current_ms: u64,
}

/// A request that changes a log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The keyspace's flush watermark in the sender's ring, or 0.
    pub floor: u64,
    /// The change.
    pub action: Action,
}

/// The change of an [`Append`]. The fields are those of [`LogState`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Action {
    /// Logs entries that were read in `generation`. Rejected in any other.
    Entries {
        generation: u64,
        entries: Vec<Entry>,
    },
    /// Logs a marker whose proof began in `generation`. Rejected in any other.
    Marker { generation: u64, marker: Marker },
    /// Sets the complete time, if the sender knows it.
    Progress { complete_ms: Option<u64> },
    /// Records that the entries above the request's watermark have been logged again.
    Relogged,
    /// Replaces the checkpoint of `revision`. Rejected if there is another.
    Checkpoint {
        revision: u64,
        checkpoint: Bytes,
        horizon_ms: u64,
        current_ms: u64,
    },
}

/// The reply to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Appended {
    /// Whether the request was an append whose condition held.
    pub is_accepted: bool,
    /// The state after it.
    pub state: LogState,
}

impl LogState {
    /// Returns whether the condition of an action holds.
    ///
    /// **Invariant:** an entry that follows a marker was read after that marker was committed.
    pub fn accepts(&self, action: &Action) -> bool {
        match action {
            Action::Entries { generation, .. } | Action::Marker { generation, .. } => {
                *generation == self.generation
            }
            Action::Checkpoint { revision, .. } => *revision == self.revision,
            Action::Progress { .. } | Action::Relogged => true,
        }
    }

    /// Applies an accepted request, and returns its record if it needs one. An idle log has none.
    /// If the export was stalled at some time, the next record shows that.
    pub fn apply(&mut self, append: Append, unix_ms: u64) -> Option<Batch> {
        let info = Info {
            floor: self.floor.max(append.floor),
            flushes: append.floor > self.floor,
            complete_ms: self.complete_ms,
            marker: None,
        };
        let (mut batch, mut is_needed) = (
            Batch {
                info,
                entries: Vec::new(),
            },
            info.flushes,
        );
        self.floor = info.floor;
        match append.action {
            Action::Entries { entries, .. } => batch.entries = entries,
            Action::Marker { marker, .. } => {
                self.generation += 1;
                (self.marker, batch.info.marker, is_needed) = (marker, Some(marker), true);
            }
            Action::Progress { complete_ms } => {
                let is_stalled = unix_ms.saturating_sub(self.complete_ms) > STALL_MS;
                is_needed |= is_stalled || self.is_stalled;
                self.is_stalled = is_stalled;
                self.complete_ms = self.complete_ms.max(complete_ms.unwrap_or(0)).min(unix_ms);
            }
            Action::Relogged => self.relogged_floor = self.relogged_floor.max(append.floor),
            Action::Checkpoint {
                checkpoint,
                horizon_ms,
                current_ms,
                ..
            } => {
                self.revision += 1;
                (self.checkpoint, self.current_ms) = (checkpoint, current_ms);
                if horizon_ms != self.horizon_ms {
                    (self.horizon_ms, self.horizon_revision) = (horizon_ms, self.revision);
                }
            }
        }
        (is_needed || !batch.entries.is_empty()).then_some(batch)
    }
}

async fn call(log: &dyn Transport, endpoint: Endpoint, body: Vec<u8>) -> Result<Appended, Error> {
    decode::<Result<Appended, Error>>(&log.call(endpoint, 0, body.into()).await?)?
}

/// Reads the state of a log linearizably.
pub async fn state(log: &dyn Transport) -> Result<LogState, Error> {
    Ok(call(log, Endpoint::MirrorRead, vec![TAG]).await?.state)
}

/// Sends a request, and returns once it is committed or rejected.
pub async fn append(log: &dyn Transport, request: &Append) -> Result<Appended, Error> {
    let mut body = vec![TAG];
    rmp_serde::encode::write_named(&mut body, request).expect("a plain structure");
    call(log, Endpoint::MirrorWrite, body).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stall_and_its_end_add_records_to_an_idle_log() {
        let mut state = LogState::default();
        let logged = [1_000, 2_000, 9_000, 10_000, 11_000].map(|ms| {
            let action = Action::Progress {
                complete_ms: Some(ms),
            };
            let batch = state.apply(Append { floor: 0, action }, ms);
            batch.map(|it| it.info.complete_ms)
        });
        assert_eq!(logged, [None, None, Some(2_000), Some(9_000), None]);
    }

    #[test]
    fn random_appends_keep_the_watermark_and_the_fences() {
        let (mut rng, mut state) = (rkv_testkit::Rng(1), LogState::default());
        for now_ms in (0..500_000).step_by(500) {
            let (before, error) = (state.clone(), rng.below(2));
            let (generation, revision) = (state.generation ^ error, state.revision ^ error);
            let entries = vec![(Bytes::from_static(b"\x01\x01key"), "value".into())];
            let (kind, floor) = (rng.below(5), rng.below(state.floor + 2));
            let action = match kind {
                0 => Action::Entries {
                    generation,
                    entries: entries.clone(),
                },
                1 => Action::Marker {
                    generation,
                    marker: Marker::default(),
                },
                2 => Action::Checkpoint {
                    revision,
                    checkpoint: "c".into(),
                    horizon_ms: rng.below(2),
                    current_ms: now_ms,
                },
                3 => Action::Progress {
                    complete_ms: Some(rng.below(2 * now_ms + 1)),
                },
                _ => Action::Relogged,
            };
            assert_eq!(state.accepts(&action), kind > 2 || error == 0);
            if !state.accepts(&action) {
                continue;
            }
            let batch = state.apply(Append { floor, action }, now_ms);
            assert_eq!(decode(&encode(&state)).as_ref(), Ok(&state));
            assert_eq!(state.floor, floor.max(before.floor));
            assert!((before.complete_ms..=now_ms).contains(&state.complete_ms));
            assert_eq!(
                state.horizon_revision > before.revision,
                state.horizon_ms != before.horizon_ms
            );
            assert!(kind == 3 || batch.is_some() == (kind < 2 || floor > before.floor));
            let Some(batch) = batch else { continue };
            assert_eq!(
                (batch.info.flushes, batch.entries == entries),
                (floor > before.floor, kind == 0)
            );
            let writes = batch
                .clone()
                .into_items()
                .map(|it| (it.0, Some(it.1)))
                .collect();
            let body = RecordContents {
                writes,
                ..RecordContents::default()
            }
            .encode();
            let parse = |body| Batch::of_record(&(crate::Position::default(), body).into());
            assert!(parse(body.slice(..body.len() - 1)).is_err());
            assert_eq!(parse(body), Ok(batch));
        }
    }

    #[test]
    fn marker_rejects_the_entries_that_were_read_before_it() {
        let (mut state, generation) = (LogState::default(), 0);
        let late = Action::Entries {
            generation,
            entries: Vec::new(),
        };
        assert!(state.accepts(&late));
        let action = Action::Marker {
            generation,
            marker: Marker::default(),
        };
        let batch = state.apply(Append { floor: 7, action }, 0).unwrap();
        assert!(batch.info.flushes && !state.accepts(&late));
        assert_eq!(Batch::of_items(batch.clone().into_items()), Ok(batch));
    }
}
