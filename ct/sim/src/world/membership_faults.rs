//! Membership faults: force-removes or replaces a member, or restarts it on an empty or restored
//! disk.
//!
//! A run has at most one, concurrently with other faults. The loss of the member's data is reported
//! to the checks like that of any other disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use rand::RngExt;
use rkv_ring::cluster::{AdminRequest, Rejoin, Stored};
use rkv_ring::{NodeName, Status};
use rkv_vnode::Fault;

use super::{SimEvent, World};
use crate::disk::Crash;
use crate::node::{SimNode, WALL_START_MS};
use crate::options::MembershipFault;

/// The earliest start, shortly after the cluster has formed.
const FROM_MS: u64 = 5_000;
/// The minimum and maximum downtime of the victim.
const DEAD_MS: (u64, u64) = (2_000, 7_000);

/// The minimum and maximum time for which a node runs on before its backup is restored.
const RESTORE_AFTER_MS: (u64, u64) = (1_500, 4_000);
/// The retry interval of a restore, which waits while other nodes recover from data loss.
const RESTORE_RETRY_MS: u64 = 300;

/// A backup of a data directory.
#[derive(Default)]
pub(super) struct Backup {
    pub(super) entries: BTreeMap<Bytes, Bytes>,
    pub(super) ring: Option<Stored>,
    pub(super) boot: u64,
    /// Whether a peer has seen a later boot of the node.
    has_witness: bool,
}

impl Backup {
    pub(super) fn of(node: &SimNode) -> Backup {
        Backup {
            entries: node.disk.entries(),
            ring: node.ring_file.lock().clone(),
            boot: node.folder_boot,
            has_witness: false,
        }
    }
}

/// The progress of the membership fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Stage {
    #[default]
    Waiting,
    /// The victim is chosen, and has crashed if the fault requires that. The operator stages and
    /// commits until the ring shows the change.
    Begun(usize),
    Done,
}

impl World {
    /// Returns the node that joins only as a replacement, if the run has one.
    pub(super) fn spare(&self) -> Option<usize> {
        let replaces = matches!(
            self.options.upheaval,
            Some(MembershipFault::Replace | MembershipFault::ForceReplace)
        );
        replaces.then(|| self.nodes.len() - 1)
    }

    /// Returns whether `node` is the victim of the membership fault in progress.
    pub(super) fn is_victim(&self, node: usize) -> bool {
        self.upheaval == Stage::Begun(node)
    }

    /// Returns whether the run's membership fault has begun and not completed.
    pub(super) fn is_in_membership_fault(&self) -> bool {
        matches!(self.upheaval, Stage::Begun(_))
    }

    /// Returns whether the run's membership fault, if any, has completed.
    pub(super) fn membership_fault_is_over(&self) -> bool {
        self.options.upheaval.is_none() || self.upheaval == Stage::Done
    }

    /// Advances the membership fault and returns the operator's next request, if any.
    pub(super) fn advance_membership_fault(
        &mut self,
        step: usize,
    ) -> Option<(usize, AdminRequest)> {
        let upheaval = self.options.upheaval?;
        match self.upheaval {
            Stage::Waiting => {
                self.begin_membership_fault(upheaval);
                None
            }
            Stage::Begun(victim) if self.is_over(upheaval, victim) => {
                self.count(format!("{upheaval:?}"));
                self.log(|| format!("{upheaval:?} of {} is over", self.nodes[victim].name));
                self.upheaval = Stage::Done;
                None
            }
            Stage::Begun(victim) => self.next_membership_request(upheaval, victim, step),
            Stage::Done => None,
        }
    }

    fn begin_membership_fault(&mut self, upheaval: MembershipFault) {
        let may_begin = self.now() >= FROM_MS && self.all_run() && self.may_lose();
        if !may_begin {
            return;
        }
        let members = self.nodes.len() - usize::from(self.spare().is_some());
        let victim = match self.rng.random_range(0..members) {
            // The first seed is the one that may bootstrap a cluster.
            1 if self.options.has_seeds() => 0,
            victim => victim,
        };
        self.log(|| format!("{upheaval:?} of {}", self.nodes[victim].name));
        self.upheaval = Stage::Begun(victim);
        let dead_ms = self.rng.random_range(DEAD_MS.0..DEAD_MS.1);
        match upheaval {
            MembershipFault::RemoveLive | MembershipFault::Replace => {}
            MembershipFault::RemoveDead | MembershipFault::ForceReplace => {
                self.crash(victim, Crash::Kill);
                self.push(dead_ms, SimEvent::Start { node: victim });
            }
            MembershipFault::Rejoin => {
                self.crash(victim, Crash::Wiped);
                *self.nodes[victim].ring_file.lock() = None;
                self.nodes[victim].life += 1;
                self.push(dead_ms / 2, SimEvent::Start { node: victim });
            }
            MembershipFault::EmptyRestart => self.restart_empty(victim),
            MembershipFault::OldDisk => {
                self.backed_up_ms = WALL_START_MS + self.now();
                self.backup = Some(Backup::of(&self.nodes[victim]));
                self.crash(victim, Crash::Kill);
                self.push(dead_ms / 4, SimEvent::Start { node: victim });
                let after = self
                    .rng
                    .random_range(RESTORE_AFTER_MS.0..RESTORE_AFTER_MS.1);
                self.push(
                    dead_ms / 4 + after,
                    SimEvent::RestoreBackup { node: victim },
                );
            }
        }
    }

    /// Records that node `at` has received the gossip state of node `of` in its boot `boot`.
    pub(super) fn record_boot_seen(&mut self, at: usize, of: usize, boot: u64) {
        if self.is_victim(of)
            && self.nodes[at].running.is_some()
            && let Some(backup) = &mut self.backup
        {
            backup.has_witness |= at != of && boot > backup.boot;
        }
    }

    /// Restores the data directory of `node` from the backup, including its boot ID and ring.
    pub(super) fn put_back(&mut self, node: usize) {
        if !(self.all_run() && self.may_lose()) {
            return self.push(RESTORE_RETRY_MS, SimEvent::RestoreBackup { node });
        }
        let Some(backup) = self.backup.take() else {
            return;
        };
        self.log(|| format!("{} is restored from its backup", self.nodes[node].name));
        self.count("old disk");
        if self.is_victim(node) && !backup.has_witness {
            // Only a peer that has seen a later boot can make the node rejoin.
            self.count("old disk without a witness");
            self.upheaval = Stage::Done;
        }
        self.crash(node, Crash::Wiped);
        let sim = &mut self.nodes[node];
        sim.disk.put_back(backup.entries);
        *sim.ring_file.lock() = backup.ring;
        sim.folder_boot = backup.boot;
        self.observer.put_back(&self.nodes, node);
        self.restored_node = Some(node);
        let dead_ms = self.rng.random_range(DEAD_MS.0 / 4..DEAD_MS.1 / 4);
        self.push(dead_ms, SimEvent::Start { node });
    }

    /// Returns whether `node` runs on a restored data directory under its old incarnation.
    pub(super) fn is_restored(&self, node: usize) -> bool {
        self.restored_node == Some(node) && self.nodes[node].life == 0
    }

    /// Restarts a node that has learned that its peers saw a later boot. It rejoins with a new
    /// incarnation, and its data is quarantined if it is too old to be merged.
    pub(super) fn rejoin(&mut self, node: usize) {
        let now_ms = WALL_START_MS + self.now();
        let grace_ms = self.options.delete_grace_ms / 2;
        if self.nodes[node].comeback.is_none() {
            let from = self.identity(node).incarnation;
            let until_ms = self.backed_up_ms + grace_ms;
            self.nodes[node].comeback = Some(Rejoin { from, until_ms });
            self.nodes[node].life += 1;
        }
        let until_ms = self.nodes[node].comeback.map_or(0, |it| it.until_ms);
        if now_ms < until_ms {
            self.count("old disk merged");
            self.crash(node, Crash::Kill);
        } else {
            self.count("old disk quarantined");
            self.crash(node, Crash::Wiped);
            let comeback = self.nodes[node].comeback.as_mut();
            comeback.expect("it was set").until_ms = now_ms + grace_ms;
        }
        self.push(RESTORE_RETRY_MS, SimEvent::Start { node });
    }

    /// Returns whether the guarantees tolerate the loss of a disk now, and no replica is catching
    /// up that may need it.
    pub(super) fn may_lose(&self) -> bool {
        let excused = self.observer.is_excused();
        excused || (self.may_forget() && !self.catches_up())
    }

    pub(super) fn catches_up(&self) -> bool {
        let running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        running.into_iter().any(|running| {
            let report = running.engine.host().report();
            report.copies.iter().any(|copy| !copy.whole)
        })
    }

    /// Returns the next request, alternating between staging and committing the change.
    fn next_membership_request(
        &mut self,
        upheaval: MembershipFault,
        victim: usize,
        step: usize,
    ) -> Option<(usize, AdminRequest)> {
        let others: Vec<usize> = (0..self.nodes.len())
            .filter(|at| *at != victim && Some(*at) != self.spare())
            .collect();
        let at = others[step % others.len()];
        let node = self.nodes[victim].name.clone();
        let peer = format!("{}:7000", self.nodes[at].name);
        let with = |world: &World| -> NodeName {
            let spare = world.spare().expect("a replacement has a spare node");
            world.nodes[spare].name.clone()
        };
        let joiner = match upheaval {
            MembershipFault::Rejoin => Some(victim),
            MembershipFault::OldDisk => None,
            _ => self.spare(),
        };
        match (step % 4, joiner) {
            (0, Some(joiner)) => Some((joiner, AdminRequest::Join { peer })),
            (_, None) if upheaval == MembershipFault::OldDisk => None,
            (3, _) => Some((at, self.commit())),
            (_, _) => match upheaval {
                MembershipFault::RemoveLive | MembershipFault::RemoveDead => {
                    Some((at, AdminRequest::Remove { node }))
                }
                // The spare's join was committed before the replacement was staged, so the victim
                // is removed separately.
                MembershipFault::Replace if self.is_valid(at, &with(self)) => {
                    Some((at, AdminRequest::Leave { node }))
                }
                MembershipFault::ForceReplace if self.is_valid(at, &with(self)) => {
                    Some((at, AdminRequest::Remove { node }))
                }
                MembershipFault::Replace | MembershipFault::ForceReplace => {
                    let (with, force) = (with(self), upheaval == MembershipFault::ForceReplace);
                    Some((at, AdminRequest::Replace { node, with, force }))
                }
                MembershipFault::Rejoin | MembershipFault::OldDisk => None,
                MembershipFault::EmptyRestart => Some((at, self.commit())),
            },
        }
    }

    /// Returns whether `node` is a full member in the ring of `at`.
    fn is_valid(&self, at: usize, node: &NodeName) -> bool {
        let stored = self.nodes[at].ring_file.lock();
        let mut rings = stored.iter().map(|stored| &stored.ring);
        rings.any(|ring| {
            let member = ring.members.get(node);
            member.is_some_and(|member| member.status == Status::Valid)
        })
    }

    /// Returns whether the latest ring shows that the change was committed.
    fn is_over(&self, upheaval: MembershipFault, victim: usize) -> bool {
        let saved = self
            .nodes
            .iter()
            .filter_map(|node| node.ring_file.lock().clone());
        let main = saved.filter(|stored| stored.ring.members.len() > 1);
        let Some(latest) = main.max_by_key(|stored| stored.ring.epoch) else {
            return false;
        };
        let member = latest.ring.members.get(&self.nodes[victim].name);
        match upheaval {
            MembershipFault::Replace => {
                member.is_none_or(|m| matches!(m.status, Status::Leaving | Status::Exiting))
            }
            // With this injected fault, the node is never notified.
            MembershipFault::OldDisk if self.options.fault == Fault::DeadIdentityReused => {
                self.is_restored(victim) && self.nodes[victim].running.is_some()
            }
            MembershipFault::OldDisk if self.nodes[victim].life == 0 => false,
            MembershipFault::Rejoin | MembershipFault::OldDisk | MembershipFault::EmptyRestart => {
                member.is_some_and(|m| m.incarnation == self.identity(victim).incarnation)
            }
            _ => member.is_none(),
        }
    }

    /// Returns a request that changes a weight, marks a crashed node as down or cancels handoffs,
    /// in runs that have these.
    pub(super) fn next_minor_change(&mut self, step: usize) -> Option<(usize, AdminRequest)> {
        if !self.options.fidgets || self.healed {
            return None;
        }
        let at = self.rng.random_range(0..self.nodes.len());
        let node = self.nodes[self.rng.random_range(0..self.nodes.len())]
            .name
            .clone();
        let dead = self.nodes.iter().find(|node| node.running.is_none());
        let dead = dead.map(|node| node.name.clone());
        match (step % 6, dead) {
            (0, _) => {
                let weight = f64::from(self.rng.random_range(1..5)) / 2.0;
                Some((at, AdminRequest::Weight { node, weight }))
            }
            (1, _) => Some((at, self.commit())),
            (2, _) if self.options.is_delayed() || self.rng.random_range(0..3) == 0 => {
                Some((at, AdminRequest::Cancel))
            }
            // A replica that is catching up trusts the operator and does not wait for a node that
            // is marked down, so mark none meanwhile.
            (_, Some(node)) if !self.catches_up() && !self.is_losing_entries() => {
                Some((at, AdminRequest::Down { node }))
            }
            _ => None,
        }
    }
}
