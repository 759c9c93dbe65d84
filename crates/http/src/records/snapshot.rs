//! Opens a snapshot of several Raft keyspaces, and keeps it open while [`shard`] exports it.
//! [`rkv_groups::export::frozen`] describes the protocol.

mod shard;

use std::time::Duration;

use bytes::Bytes;
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use rkv_api::snapshot::{ShardPosition, SnapshotHeader};
use rkv_groups::export::frozen::{self, LEASE_MS, Position};
use rkv_ring::WITH_BACKUP_SNAPSHOTS;
use rkv_ring::slot::SLOTS;
use tokio::sync::mpsc;

use super::Dataset;
use super::error::RecordError;
use super::keyspace::Keyspace;
use super::strong::Strong;
use super::user_state::UserState;
use crate::Http;
use crate::error::ApiError;

const RENEW_INTERVAL: Duration = Duration::from_millis(LEASE_MS / 4);

/// A snapshot of several keyspaces. Dropping it releases their shards.
pub(crate) struct Snapshot {
    id: u64,
    keyspaces: Vec<Source>,
    /// The open shards, each with the index of its keyspace.
    open: Mutex<Vec<(usize, Position)>>,
}

/// A keyspace in a snapshot.
struct Source {
    keyspace: Strong,
    /// Whether its values are the states of a machine.
    is_machine: bool,
}

fn lost(reason: &str) -> RecordError {
    RecordError::Refused(frozen::lost(reason))
}

fn position(reply: Bytes) -> Result<Position, RecordError> {
    let position = Position::decode(&reply).filter(|it| it.slots.0 < it.slots.1);
    position.ok_or_else(|| RecordError::Refused("the leader sent a corrupt position".to_owned()))
}

impl Snapshot {
    /// Looks up the keyspaces in a comma-separated list. Fails unless all are Raft keyspaces.
    pub(crate) fn of(http: &Http, names: &str) -> Result<Snapshot, ApiError> {
        http.node_core.join_gate().check_joined()?;
        if http.node_core.view().ring().version() < WITH_BACKUP_SNAPSHOTS {
            let text = "snapshots need data format 2: run `rkv cluster upgrade`";
            return Err(ApiError::refused("too_old", text));
        }
        let mut keyspaces: Vec<Source> = Vec::new();
        for name in names.split(',').map(str::trim) {
            let bad = |problem: &str| ApiError::usage("bad_keyspace", format!("{name} {problem}"));
            let is_machine = match Dataset::named(http, name, None)? {
                _ if keyspaces.iter().any(|it| it.keyspace.name == name) => {
                    return Err(bad("is named twice"));
                }
                Dataset::Keyspace(Keyspace::Strong(_)) => false,
                Dataset::UserState(UserState::Machine(_)) => true,
                _ => return Err(bad("is not a Raft keyspace, so it has no snapshots")),
            };
            let keyspace = Strong {
                node_core: http.node_core.clone(),
                groups: http.parts.strong.clone().ok_or(RecordError::Stopping)?,
                name: name.to_owned(),
                snapshot: None,
            };
            keyspaces.push(Source {
                keyspace,
                is_machine,
            });
        }
        Ok(Snapshot {
            id: getrandom::u64()
                .map_err(|error| ApiError::internal("random", error.to_string()))?,
            keyspaces,
            open: Mutex::default(),
        })
    }

    /// Sends the [`SnapshotHeader`], and then the export of each keyspace in turn.
    pub(crate) async fn export(&self, to: &mpsc::Sender<Bytes>) -> Result<(), RecordError> {
        let shards = self.open().await?;
        let of_keyspace = |at: usize| shards.iter().filter(move |it| it.0 == at).map(|it| &it.1);
        let mut header = SnapshotHeader::default();
        for (at, source) in self.keyspaces.iter().enumerate() {
            let positions = of_keyspace(at).map(|it| ShardPosition {
                group: it.holder.group.number,
                generation: it.holder.group.generation,
                slots: [it.slots.0, it.slots.1 - 1],
                index: it.index,
                time_ms: rkv_types::ClockOffset(it.clock_offset_ms).to_unix(it.time_ms),
            });
            let name = source.keyspace.name.clone();
            header.snapshot.insert(name, positions.collect());
        }
        let read = async {
            send(to, format!("{}\n", serde_json::json!(header))).await?;
            for (at, source) in self.keyspaces.iter().enumerate() {
                for position in of_keyspace(at) {
                    shard::export(source, position, to).await?;
                    self.close(|it| it == position);
                }
                send(to, "{\"next\":null}\n").await?;
            }
            Ok(())
        };
        tokio::select! {
            result = read => result,
            error = self.renew() => Err(error),
        }
    }

    /// Opens and confirms all shards, and returns them in order.
    async fn open(&self) -> Result<Vec<(usize, Position)>, RecordError> {
        let used = || Vec::from_iter(self.keyspaces.iter().map(|it| it.keyspace.exists()));
        let was_used = used();
        let all = (0..self.keyspaces.len()).filter(|at| was_used[*at]);
        let located = try_join_all(all.map(|at| self.locate(at))).await?.concat();
        let holds = located.len() > 1;
        let opened = located.iter().map(|shard| self.open_shard(shard, holds));
        // All replies are awaited, so that every hold can be released immediately after a failure.
        let shards = join_all(opened).await.into_iter();
        let shards = shards.collect::<Result<Vec<_>, _>>()?;
        if holds {
            let confirmed = shards.iter();
            try_join_all(confirmed.map(|(at, it)| self.keyspace(*at).send(it.confirm()))).await?;
        }
        match used() == was_used {
            true => Ok(shards),
            false => Err(lost("a keyspace was created or dropped")),
        }
    }

    fn keyspace(&self, at: usize) -> &Strong {
        &self.keyspaces[at].keyspace
    }

    /// Returns the shards of a keyspace, once each has a leader.
    async fn locate(&self, at: usize) -> Result<Vec<(usize, Position)>, RecordError> {
        let (mut shards, mut slot) = (Vec::new(), 0);
        while slot < SLOTS {
            let shard = position(self.keyspace(at).send(frozen::locate(slot)).await?)?;
            if std::mem::replace(&mut slot, shard.slots.1) != shard.slots.0 {
                return Err(lost("two shards were merged"));
            }
            shards.push((at, shard));
        }
        Ok(shards)
    }

    async fn open_shard(
        &self,
        (at, located): &(usize, Position),
        holds: bool,
    ) -> Result<(usize, Position), RecordError> {
        let request = frozen::open(self.id, located.slots.0, holds);
        let opened = position(self.keyspace(*at).send(request).await?)?;
        self.open.lock().push((*at, opened.clone()));
        match opened.slots == located.slots {
            true => Ok((*at, opened)),
            false => Err(lost("a shard was split or merged")),
        }
    }

    /// Renews the leases of the open shards until one has been lost.
    async fn renew(&self) -> RecordError {
        loop {
            tokio::time::sleep(RENEW_INTERVAL).await;
            let shards = self.open.lock().clone();
            let renewals = shards.iter();
            let renewals = renewals.map(|(at, it)| self.keyspace(*at).send(it.renew()));
            for (shard, result) in shards.iter().zip(join_all(renewals).await) {
                // The shard may have been read and closed meanwhile.
                if let Err(failure @ rkv_groups::Failure::Refused(_)) = result
                    && self.open.lock().contains(shard)
                {
                    return failure.into();
                }
            }
        }
    }

    /// Releases the selected shards without waiting. If that fails, their leases end.
    fn close(&self, is_selected: impl Fn(&Position) -> bool) {
        let closed = Vec::from_iter(self.open.lock().extract_if(.., |it| is_selected(&it.1)));
        for (at, position) in closed {
            self.keyspace(at).start(position.close(), 0, Box::new(drop));
        }
    }
}

impl Drop for Snapshot {
    fn drop(&mut self) {
        self.close(|_| true);
    }
}

/// Sends lines to the client. Fails if it has disconnected.
async fn send(to: &mpsc::Sender<Bytes>, lines: impl Into<Bytes>) -> Result<(), RecordError> {
    let sent = to.send(lines.into()).await;
    sent.map_err(|_| RecordError::Stopping)
}
