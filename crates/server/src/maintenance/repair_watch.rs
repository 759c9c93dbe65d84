//! Follows a node from the detection of corruption until it is whole again: tells the store whether
//! it may discard corrupt data, raises the `data_corrupt` alarm, and prunes what was set aside.
//!
//! The replicas repair themselves; see `rkv_storage::integrity::loss`.
//!
//! **Invariant:** a store that was set aside is deleted only with the consent of all other members.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use rkv_groups::RebuildStatus;
use rkv_kv::NodeCore;
use rkv_messages::alarm::AlarmKind;
use rkv_storage::disk::set_aside;
use rkv_storage::{Loss, LossExtent, Losses, Store};

use super::sole_copies::SoleCopies;
use crate::raft::Strong;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The node is whole after this many polls in a row, because the groups' status lags behind.
const WHOLE_POLLS: u32 = 3;

const OBSOLETE_PROBLEM: &str = "the store is an older copy that would resurrect deleted keys; its \
    replicas of quorum keyspaces are out of use";
const REBUILD_PROBLEM: &str = "the node is being rebuilt, and keeps its previous store until then";

const REPAIR_REMEDY: &str = "the node repairs itself from the other nodes; keep them running, and \
    check this node's disk. If no node has an intact replica, see `rkv salvage --help`";
const SALVAGE_REMEDY: &str = "this node has the only replica of some data, so it cannot repair \
    itself: stop it, and recover the readable data with `rkv salvage`";
const DROP_REMEDY: &str = "stop the node, and recover the readable keys of these keyspaces with \
    `rkv salvage`. Then start it and drop them, and it repairs all others";
const CONSENT_REMEDY: &str = "the node replaces its store as soon as all other members are up and \
    intact: start, repair or remove those that are not, and check this node's disk";
const REBUILD_REMEDY: &str = "the rebuild ends once all other members are up and intact: start, \
    repair or remove those that are not. If they lack some data, recover it with `rkv salvage` from \
    storage.set-aside-N in node.data_dir, then delete that directory";
const INSPECT_REMEDY: &str = "another node has lost its store too, so acknowledged writes may be \
    missing: recover them with `rkv salvage` if necessary, then delete the directory \
    storage.set-aside-N in node.data_dir";

/// The state of a node's data at one moment.
#[derive(Debug, Default)]
struct Observation {
    /// The cause of a loss that the replicas have not recorded.
    unresolved: Option<String>,
    is_repairable: bool,
    /// The keyspaces whose sole copy may be damaged. `None` unless the node has both sole copies
    /// and data that it can repair.
    damaged_sole_copies: Option<BTreeSet<String>>,
    /// Whether the store waits for its replacement.
    is_store_lost: bool,
    /// Whether it does so because it is too old to merge.
    is_store_obsolete: bool,
    /// Whether all other members have agreed that this node may discard a store.
    has_consent: bool,
    /// Whether a whole store is set aside and still complete.
    awaits_rebuild: bool,
    rebuilding_vnodes: usize,
    groups: RebuildStatus,
    /// Whether the disk is full, while all other members are up and all shards have a leader.
    is_full_beside_majority: bool,
}

/// What to do about an [`Observation`].
#[derive(Debug, PartialEq, Eq)]
struct Verdict {
    /// The text and the remedy of the alarm.
    alarm: Option<(String, &'static str)>,
    /// Whether the intact files that were set aside are no longer needed.
    may_release: bool,
}

/// The decisions.
#[derive(Debug, Default)]
struct Repair {
    /// The text of the alarm, until the node is whole.
    problem: Option<String>,
    /// Whether a whole store was set aside since then. It may have been deleted for its space.
    has_lost_store: bool,
    whole_polls: u32,
}

fn corruption(cause: &str) -> String {
    format!("stored data is corrupt: {}", cause.replace('\n', "; "))
}

impl Repair {
    fn step(&mut self, seen: &Observation) -> Verdict {
        if let Some(cause) = seen.unresolved.as_ref().or(seen.groups.corrupt.first()) {
            self.problem = Some(corruption(cause));
        } else if seen.is_store_obsolete {
            self.problem = Some(OBSOLETE_PROBLEM.to_owned());
        } else if seen.awaits_rebuild {
            self.problem
                .get_or_insert_with(|| REBUILD_PROBLEM.to_owned());
        }
        let Some(problem) = &self.problem else {
            return Verdict {
                alarm: None,
                may_release: false,
            };
        };
        self.has_lost_store |= seen.awaits_rebuild;
        // The other replicas may all be empty too, and then every rebuild completes.
        let is_unsure = seen.is_store_obsolete
            || seen.awaits_rebuild && !(seen.groups.are_peers_intact && seen.has_consent);
        let is_whole = seen.unresolved.is_none()
            && seen.rebuilding_vnodes == 0
            && seen.groups.corrupt.is_empty()
            && (seen.groups.is_whole || !self.has_lost_store);
        self.whole_polls = match is_whole && !is_unsure {
            true => self.whole_polls + 1,
            false => 0,
        };
        if self.whole_polls >= WHOLE_POLLS {
            *self = Repair::default();
            return Verdict {
                alarm: None,
                may_release: true,
            };
        }
        let mut problem = problem.clone();
        let has_sole_copies = !seen.is_repairable && !seen.awaits_rebuild;
        let remedy = match &seen.damaged_sole_copies {
            None if has_sole_copies => SALVAGE_REMEDY,
            Some(keyspaces) if has_sole_copies && !keyspaces.is_empty() => {
                let names = Vec::from_iter(keyspaces.iter().map(String::as_str)).join(", ");
                problem += &format!(
                    "; this is repaired for no keyspace, because it may affect the only replica of \
                     {names}"
                );
                DROP_REMEDY
            }
            _ if seen.awaits_rebuild && seen.groups.has_peer_set_aside => INSPECT_REMEDY,
            _ if seen.is_store_lost || seen.is_store_obsolete => CONSENT_REMEDY,
            _ if seen.awaits_rebuild => REBUILD_REMEDY,
            _ => REPAIR_REMEDY,
        };
        Verdict {
            alarm: Some((problem, remedy)),
            may_release: seen.awaits_rebuild
                && !is_unsure
                && seen.is_repairable
                && seen.is_full_beside_majority,
        }
    }
}

/// Returns whether `loss` is corruption that an operator must know of.
fn needs_alarm(loss: &Loss, is_repairable: bool) -> bool {
    // An engine that has failed, for example on a full disk, is intact, and the node restarts. The
    // groups restore their logs within moments, also those of a sole copy.
    loss.extent != LossExtent::Unsynced && (is_repairable || !loss.is_within_logs())
}

/// Returns whether other nodes have replicas of everything on this node.
fn is_repairable(node_core: &NodeCore, default_n: Option<u8>) -> bool {
    rkv_vnode::is_replicated(node_core.view().ring(), node_core.me(), default_n)
}

/// The parts of a node that the watch uses.
pub(crate) struct RepairWatch {
    pub(crate) storage_dir: PathBuf,
    pub(crate) store: Weak<dyn Store>,
    pub(crate) node_core: Weak<NodeCore>,
    pub(crate) strong: Weak<Strong>,
    pub(crate) default_n: Option<u8>,
    /// Why the store lost data when it was opened, if it did.
    pub(crate) lost_at_open: Option<String>,
}

impl RepairWatch {
    /// Runs until the node stops.
    pub(crate) async fn run(self) {
        let mut awaits_rebuild = set_aside::awaits_rebuild(&self.storage_dir);
        let mut repair = Repair {
            problem: self.lost_at_open.as_deref().map(corruption),
            ..Repair::default()
        };
        while let Some(may_release) = self.poll(&mut repair, awaits_rebuild) {
            if awaits_rebuild || may_release {
                let dir = self.storage_dir.clone();
                let review = move || {
                    if may_release && let Err(error) = set_aside::release(&dir) {
                        tracing::warn!(%error, "failed to delete files that were set aside");
                    }
                    set_aside::awaits_rebuild(&dir)
                };
                let still_awaits = tokio::task::spawn_blocking(review).await;
                let still_awaits = still_awaits.unwrap_or(awaits_rebuild);
                if std::mem::replace(&mut awaits_rebuild, still_awaits) != still_awaits
                    && let Some(strong) = self.strong.upgrade()
                {
                    strong.set_awaits_rebuild(still_awaits);
                }
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Lets a node with sole copies repair those of the `unresolved` losses that affect none of
    /// them. Returns [`Observation::damaged_sole_copies`].
    fn permit_repairs(
        &self,
        node_core: &NodeCore,
        losses: &Losses,
        unresolved: &[Loss],
    ) -> Option<BTreeSet<String>> {
        let view = node_core.view();
        let Some(sole_copies) = SoleCopies::of(view.ring(), view.me(), self.default_n) else {
            losses.set_replicated_losses(Vec::new());
            return None;
        };
        let replicated = unresolved
            .iter()
            .filter(|loss| sole_copies.affected_by(loss).next().is_none());
        losses.set_replicated_losses(replicated.map(|loss| loss.id).collect());
        let affected = unresolved
            .iter()
            .flat_map(|loss| sole_copies.affected_by(loss));
        Some(affected.cloned().collect())
    }

    /// Updates the alarm. Returns [`Verdict::may_release`], or `None` if there is nothing to watch.
    fn poll(&self, repair: &mut Repair, awaits_rebuild: bool) -> Option<bool> {
        let (node_core, strong) = (self.node_core.upgrade()?, self.strong.upgrade()?);
        let store: Arc<dyn Store> = self.store.upgrade()?;
        let losses = store.losses()?;
        let is_repairable = is_repairable(&node_core, self.default_n);
        losses.set_repairable(is_repairable);
        // Read before the replicas, which are marked before a loss is resolved.
        let all_unresolved = losses.unresolved();
        let unresolved = all_unresolved
            .iter()
            .find(|it| needs_alarm(it, is_repairable))
            .map(|it| it.cause.clone());
        let (groups, has_all_leaders) = strong.rebuild_status();
        let is_store_obsolete = node_core.host().is_store_obsolete();
        let is_quiet = repair.problem.is_none() && !awaits_rebuild && !is_store_obsolete;
        // Vnodes lose writes only at startup or through damage, so a healthy node need not visit
        // them.
        let may_rebuild = !is_quiet || unresolved.is_some() || losses.is_rebuilding();
        let rebuilding_vnodes = if may_rebuild {
            node_core.host().rebuilding()
        } else {
            0
        };
        losses.set_rebuilding(
            rebuilding_vnodes > 0
                || node_core.host().is_store_outdated()
                || !losses.lost_ranges().is_empty(),
        );
        if is_quiet && unresolved.is_none() && groups.corrupt.is_empty() {
            return Some(false);
        }
        let (host, view) = (node_core.host(), node_core.view());
        let damaged_sole_copies = match is_repairable || is_store_obsolete {
            true => None,
            false => self.permit_repairs(&node_core, &losses, &all_unresolved),
        };
        let verdict = repair.step(&Observation {
            unresolved,
            is_repairable,
            damaged_sole_copies,
            awaits_rebuild,
            is_store_lost: losses.is_store_lost(),
            is_store_obsolete,
            has_consent: losses.is_spared() || view.ring().has_sole_member(),
            rebuilding_vnodes,
            groups,
            is_full_beside_majority: store.refusal().is_some()
                && has_all_leaders
                && view.peers().all(|node| view.is_up(node)),
        });
        match verdict.alarm {
            Some((problem, remedy)) => {
                if host
                    .alarms()
                    .raise(AlarmKind::DataCorrupt, problem.clone(), remedy)
                {
                    tracing::error!("{problem}; {remedy}");
                }
            }
            None => {
                host.alarms().clear(AlarmKind::DataCorrupt);
                tracing::info!("the corrupt data has been rebuilt from the other nodes");
            }
        }
        Some(verdict.may_release)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn healthy() -> Observation {
        Observation {
            is_repairable: true,
            has_consent: true,
            groups: RebuildStatus {
                is_whole: true,
                are_peers_intact: true,
                ..RebuildStatus::default()
            },
            ..Observation::default()
        }
    }

    fn remedy(verdict: &Verdict) -> Option<&'static str> {
        verdict.alarm.as_ref().map(|(_, remedy)| *remedy)
    }

    #[test]
    fn failed_engine_is_not_reported_as_corrupt() {
        let loss = |extent| Loss {
            id: 1,
            extent,
            cause: "no space left on device".to_owned(),
        };
        for is_repairable in [false, true] {
            assert!(!needs_alarm(&loss(LossExtent::Unsynced), is_repairable));
            assert!(needs_alarm(&loss(LossExtent::Store), is_repairable));
        }
    }

    #[test]
    fn alarm_lasts_until_every_replica_is_rebuilt() {
        let (mut repair, mut seen) = (Repair::default(), healthy());
        seen.rebuilding_vnodes = 2;
        assert_eq!(
            repair.step(&seen).alarm,
            None,
            "a rebuild has other causes too"
        );
        seen.unresolved = Some("table 7".to_owned());
        assert_eq!(remedy(&repair.step(&seen)), Some(REPAIR_REMEDY));
        seen.unresolved = None;
        assert!(repair.step(&seen).alarm.unwrap().0.contains("table 7"));
        for _ in 1..WHOLE_POLLS {
            assert!(repair.step(&healthy()).alarm.is_some());
        }
        let verdict = repair.step(&healthy());
        assert!(verdict.alarm.is_none() && verdict.may_release);
    }

    #[test]
    fn alarm_outlasts_a_store_that_was_deleted_for_its_space() {
        let (mut repair, mut seen) = (Repair::default(), healthy());
        (seen.awaits_rebuild, seen.groups.is_whole) = (true, false);
        seen.is_full_beside_majority = true;
        assert!(repair.step(&seen).may_release);
        seen.awaits_rebuild = false;
        assert!((0..2 * WHOLE_POLLS).all(|_| repair.step(&seen).alarm.is_some()));
        assert!((0..WHOLE_POLLS).any(|_| repair.step(&healthy()).alarm.is_none()));
    }

    #[test]
    fn store_that_was_set_aside_is_kept_until_its_data_is_safe() {
        let mut seen = healthy();
        (seen.awaits_rebuild, seen.groups.is_whole) = (true, false);
        assert!(!Repair::default().step(&seen).may_release);
        seen.is_full_beside_majority = true;
        let verdict = Repair::default().step(&seen);
        assert!(verdict.may_release && verdict.alarm.is_some());

        seen.groups.is_whole = true;
        (seen.groups.are_peers_intact, seen.groups.has_peer_set_aside) = (false, true);
        let mut repair = Repair::default();
        for _ in 0..WHOLE_POLLS {
            let verdict = repair.step(&seen);
            assert!(!verdict.may_release);
            assert_eq!(remedy(&verdict), Some(INSPECT_REMEDY));
        }
    }

    #[test]
    fn sole_copy_is_referred_to_salvage() {
        let mut seen = healthy();
        (seen.is_repairable, seen.unresolved) = (false, Some("table 7".to_owned()));
        assert_eq!(remedy(&Repair::default().step(&seen)), Some(SALVAGE_REMEDY));
        seen.damaged_sole_copies = Some(BTreeSet::new());
        assert_eq!(remedy(&Repair::default().step(&seen)), Some(REPAIR_REMEDY));
        seen.damaged_sole_copies = Some(["cache".to_owned()].into());
        let (problem, remedy) = Repair::default().step(&seen).alarm.unwrap();
        assert!(problem.ends_with("only replica of cache"), "{problem}");
        assert_eq!(remedy, DROP_REMEDY);
    }

    #[test]
    fn rebuilt_node_keeps_its_previous_store_until_all_members_consent() {
        let (mut repair, mut seen) = (Repair::default(), healthy());
        (seen.awaits_rebuild, seen.has_consent) = (true, false);
        assert!((0..2 * WHOLE_POLLS).all(|_| !repair.step(&seen).may_release));
        assert_eq!(remedy(&repair.step(&seen)), Some(REBUILD_REMEDY));
        seen.has_consent = true;
        assert!((0..WHOLE_POLLS).any(|_| repair.step(&seen).may_release));
    }
}
