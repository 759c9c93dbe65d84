//! Shows a replica's state and contents to reports and checks.

use bytes::Bytes;
use rkv_raft::{GroupId, ReplicaId, Status};
use rkv_storage::Error;
use rkv_types::Limits;
use rkv_types::place::replot;

use super::Replica;
use crate::aside::Held;
use crate::evaluate::Setting;
use crate::layout;
use crate::machine::guarded;
use crate::state::{Applied, State};

/// One replica, seen from outside.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Glance {
    /// Its group.
    pub group: GroupId,
    /// Which replica.
    pub id: ReplicaId,
    /// What it is in its group.
    pub status: Status,
    /// The store shows its state up to this entry.
    pub shown: u64,
}

impl Replica {
    /// None: it takes no more events.
    pub(crate) fn glance(&self) -> Option<Glance> {
        (!self.has_ended).then(|| Glance {
            group: self.of,
            id: self.id.clone(),
            status: self.group.status(),
            shown: self.shown.0,
        })
    }

    /// The time that its log would have now.
    pub(crate) fn log_time_ms(&self, now: u64) -> u64 {
        self.group.log_time_ms(now)
    }

    /// What it holds, for people. It takes no more events.
    pub(crate) fn held(&self, limits: Limits) -> Held {
        let running = self.state.running.as_ref();
        let one = running.and_then(|it| {
            let one = it.one.as_ref()?;
            let written = guarded(|| one.state.written()).ok()?;
            Some((it.name.clone().into(), written))
        });
        let Applied {
            index,
            time_ms,
            keys,
            last_id,
        } = self.state.applied;
        Held {
            store: self.state.store.clone(),
            ground: self.state.ground.clone(),
            setting: Setting {
                now_ms: time_ms,
                seed: self.seed,
                last_id,
                keys,
                limits,
                classes: Default::default(),
                group: (self.of.number, self.of.generation),
                index,
                slots: (self.state.shard.first, self.state.shard.end),
                may_split: false,
            },
            is_machine: running.is_some(),
            one,
        }
    }

    /// An applied entry, as the store has it; none: it has left the log.
    pub(crate) fn entry(&self, index: u64) -> Result<Option<Bytes>, Error> {
        match self.group.head(index - 1) {
            Some(_) => self.state.store.get(&layout::entry(self.of, index)),
            None => Ok(None),
        }
    }

    /// Its state as the store shows it, under keys that are the same on every replica, and up to which entry that is.
    pub(crate) fn content(&self) -> Result<(u64, Vec<(Bytes, Bytes)>), Error> {
        let (ground, store) = (&self.shown.1, self.state.store.clone());
        let (from, to) = layout::states();
        let all = store.page(&from, &to, usize::MAX, usize::MAX)?;
        let mine = all.into_iter();
        let mine = mine.filter(|(key, _)| ground.holds(key));
        let rows = mine.map(|(key, value)| (replot(&key, 0), value)).collect();
        let machines = self.state.machines.clone();
        Ok((
            State::open(store, ground.notes, machines)?.applied.index,
            rows,
        ))
    }
}
