//! Keeps what is wrong with this node at the moment, from the parts that notice it to the reports that show it.

use std::collections::BTreeMap;
use std::sync::OnceLock;

use parking_lot::Mutex;
use rkv_messages::groups::GroupReport;
use rkv_messages::message::Vitals;
use rkv_messages::trouble::{Cause, Trouble};

use super::Host;

/// Free and total bytes of the disk that a node's folder is on; `None`: not known. Must not wait for the disk.
type DiskSpace = Box<dyn Fn() -> Option<(u64, u64)> + Send + Sync>;

/// A node's replicas of strong keyspaces.
type Replicas = Box<dyn Fn() -> Vec<GroupReport> + Send + Sync>;

/// What is wrong now, one entry a cause, and what else people look at first.
#[derive(Default)]
pub(super) struct Troubles {
    now: Mutex<BTreeMap<Cause, Begun>>,
    vitals: Mutex<Option<Vitals>>,
    disk: OnceLock<DiskSpace>,
    groups: OnceLock<Replicas>,
}

/// A trouble, and when it began by the monotonic clock: the other one may be set meanwhile.
#[derive(Debug, Clone)]
struct Begun {
    trouble: Trouble,
    at_ms: u64,
}

impl Host {
    /// Notes that something is wrong with this node, until [`recovered`](Host::recovered) is called for the same cause.
    /// Said again, it keeps the time at which it began. Returns whether it is new, so that it is logged once.
    pub fn troubled(&self, cause: Cause, what: String, remedy: &str) -> bool {
        let mut troubles = self.troubles.now.lock();
        let began = troubles.get(&cause).map(|begun| begun.at_ms);
        let trouble = Trouble {
            cause,
            what,
            remedy: remedy.to_owned(),
            since_ms: 0,
        };
        let at_ms = began.unwrap_or_else(|| self.world.now_ms());
        troubles.insert(cause, Begun { trouble, at_ms });
        began.is_none()
    }

    /// Notes that this is over. Returns whether it was wrong before.
    pub fn recovered(&self, cause: Cause) -> bool {
        self.troubles.now.lock().remove(&cause).is_some()
    }

    /// What is wrong with this node now.
    pub fn troubles(&self) -> Vec<Trouble> {
        let (now_ms, wall_ms) = (self.world.now_ms(), self.world.wall_ms());
        let troubles = self.troubles.now.lock();
        let begun = troubles.values().cloned();
        begun
            .map(|Begun { trouble, at_ms }| Trouble {
                since_ms: wall_ms.saturating_sub(now_ms.saturating_sub(at_ms)),
                ..trouble
            })
            .collect()
    }

    /// This is how the node finds itself, its disk apart: reports say so from now on.
    pub fn finds_itself(&self, vitals: Vitals) {
        *self.troubles.vitals.lock() = Some(vitals);
    }

    /// Reports tell from now on how much of the disk is free. Said once.
    pub fn knows_disk(&self, space: DiskSpace) {
        self.troubles.disk.get_or_init(|| space);
    }

    /// Reports tell of these replicas from now on. Said once.
    pub fn knows_groups(&self, replicas: Replicas) {
        self.troubles.groups.get_or_init(|| replicas);
    }

    /// This node's replicas of strong keyspaces.
    pub(super) fn groups(&self) -> Vec<GroupReport> {
        let groups = self.troubles.groups.get();
        groups.map_or(Vec::new(), |replicas| replicas())
    }

    /// How this node is; `None` before it has looked.
    pub fn vitals(&self) -> Option<Vitals> {
        let vitals = self.troubles.vitals.lock().clone()?;
        let disk = self.troubles.disk.get().and_then(|space| space());
        Some(Vitals {
            disk,
            wall_ms: self.world.wall_ms(),
            ..vitals
        })
    }
}
