//! Exposes a replica's status and contents to reports, metrics and checks.

use bytes::Bytes;
use rkv_raft::{GroupId, ReplicaId, Role, Status};
use rkv_storage::Error;
use rkv_types::Limits;
use rkv_types::key_layout::replot;

use super::{Replica, ReplicaContext};
use crate::evaluate::EvalContext;
use crate::export::diverged::ReplicaData;
use crate::state::{Applied, State};
use crate::store::layout;

/// The status of one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaStatus {
    /// Its group.
    pub group: GroupId,
    /// Its ID.
    pub id: ReplicaId,
    /// Its Raft status.
    pub status: Status,
    /// The applied index that the store reflects.
    pub shown: u64,
    /// Whether the state is lost, so that it reflects no index.
    pub has_lost_state: bool,
}

impl Replica {
    /// Returns the status; `None` if the replica has stopped.
    pub(crate) fn glance(&self) -> Option<ReplicaStatus> {
        (!self.has_ended).then(|| ReplicaStatus {
            group: self.of,
            id: self.id.clone(),
            status: self.group.status(),
            shown: self.shown.0,
            has_lost_state: self.has_lost_state(),
        })
    }

    /// Updates the metrics after a change of role.
    pub(super) fn observe_role(&mut self, role: &Role, env: &mut ReplicaContext<'_>) {
        let Status { term, last, .. } = self.group.status();
        let group = self.of.number;
        if let Some(reason) = self.group.take_step_down() {
            tracing::info!(group, %reason, "stepped down as the leader of a Raft group");
        }
        if *role == Role::Leader {
            tracing::info!(group, "became the leader of a Raft group");
        }
        match role {
            Role::Leader => self.observer.lead(term, last, env.recorder),
            Role::Follower { leader } => self.observer.follow(term, leader.is_some(), env.recorder),
        }
    }

    /// Updates the metrics after entries were appended or committed.
    pub(super) fn observe_log(&mut self, env: &mut ReplicaContext<'_>) {
        let (last, commit) = (self.group.last(), self.group.commit());
        self.observer.advance(last, commit, env.recorder);
    }

    /// Returns the log's current time, or a follower's estimate of it.
    pub(crate) fn log_time_ms(&self, now: u64) -> u64 {
        let estimate_ms = self.timeline.estimate_ms(now).unwrap_or(0);
        self.group.log_time_ms(now).max(estimate_ms)
    }

    /// Returns the replica's data for export. The replica must have stopped.
    pub(crate) fn held(&self, limits: Limits) -> ReplicaData {
        let running = self.state.running.as_ref();
        let one = running.and_then(|it| {
            let one = it.one.as_ref()?;
            Some((it.name.clone().into(), one.state.clone()))
        });
        let Applied {
            index,
            time_ms,
            keys,
            last_id,
        } = self.state.applied;
        ReplicaData {
            store: self.state.store.clone(),
            prefix_map: self.state.prefix_map.clone(),
            setting: EvalContext {
                now_ms: time_ms,
                clock_offset: self.clock_offset(),
                seed: self.seed,
                last_id,
                keys,
                limits,
                format: self.state.shard.format(),
                classes: Default::default(),
                group: (self.of.number, self.of.generation),
                index,
                slots: (self.state.shard.first, self.state.shard.end),
                may_split: false,
                memory: Default::default(),
                is_no_touch: false,
                import: crate::evaluate::import::ImportRole::None,
            },
            is_machine: running.is_some(),
            one,
        }
    }

    /// Returns an applied entry as stored; `None` if it has been compacted away.
    pub(crate) fn entry(&self, index: u64) -> Result<Option<Bytes>, Error> {
        let store = self.state.guard.unguarded();
        let record = match self.group.head(index - 1) {
            Some(_) => store.get(&layout::entry(self.of, index))?,
            None => None,
        };
        let chunk = |number| store.get(&layout::chunk(self.of, number));
        let entry = record.map(|record| crate::store::entry_chunks::assemble(record, chunk));
        entry.transpose()
    }

    /// Returns the applied index and the stored state, with keys normalized to prefix 0.
    pub(crate) fn content(&self) -> Result<(u64, Vec<(Bytes, Bytes)>), Error> {
        let (prefix_map, store) = (&self.shown.1, self.state.guard.unguarded());
        let (from, to) = layout::states();
        let all = store.page(&from, &to, usize::MAX, usize::MAX)?;
        let mine = all.into_iter();
        let mine = mine.filter(|(key, _)| prefix_map.holds(key));
        let rows = mine.map(|(key, value)| (replot(&key, 0), value)).collect();
        let machines = self.state.machines.clone();
        Ok((
            State::open(store, prefix_map.notes, machines)?
                .applied
                .index,
            rows,
        ))
    }
}
