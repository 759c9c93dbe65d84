//! The warnings that a plan shows before its commit.

use std::collections::BTreeSet;

use crate::change::Change;
use crate::member::{NodeName, Status};
use crate::plan::{Forced, Ownership, departure_without_successor};
use crate::ring::{ReplicaSet, Ring};
use crate::slot::SLOTS;

/// The factor by which zones may raise a node's replicas above its share without a warning.
const MAX_OVERLOAD: f64 = 1.5;

/// The rings before and after a commit.
pub(super) struct Preview<'a> {
    /// The ring before the commit.
    pub(super) now: &'a Ring,
    /// The ring after the commit.
    pub(super) proposed: &'a Ring,
    /// The replica sets after all transfers.
    pub(super) goal: &'a [ReplicaSet],
    /// The ownership changes made without handoff.
    pub(super) forced: &'a Forced,
}

impl Preview<'_> {
    /// Returns warnings about data loss, poor placement and members that are down.
    pub(super) fn warnings(&self) -> Vec<String> {
        // The loss in Raft keyspaces depends on which nodes are up, so the caller reports it.
        let warn = |change: &Change| self.loss(change) + &self.lossless_alternative(change);
        let mut warnings = Vec::from_iter(self.forced_changes().map(warn));
        warnings.extend(departure_without_successor(self.now).map(|node| {
            format!("no other member could take over the data of {node}: a commit will fail")
        }));
        warnings.extend(self.too_few_nodes());
        warnings.extend(self.shared_zones());
        warnings.extend(self.overloaded_nodes());
        warnings.extend(self.not_waited_for());
        warnings
    }

    /// Describes the data lost with the nodes that are removed without handoff.
    pub(super) fn losses(&self) -> Vec<String> {
        let mut losses = Vec::from_iter(self.forced_changes().map(|change| self.loss(change)));
        losses.extend(self.strong_losses());
        losses
    }

    fn forced_changes(&self) -> impl Iterator<Item = &Change> {
        let staged = self.now.staged.iter();
        staged.filter(|change| change.lost().is_some())
    }

    /// Describes the shards of Raft keyspaces that lose a majority of their replicas.
    fn strong_losses(&self) -> Vec<String> {
        let lost: BTreeSet<&NodeName> = self.now.staged.iter().filter_map(Change::lost).collect();
        let all = self.now.keyspaces.all();
        let shards = all.flat_map(|(number, keyspace)| {
            let shards = keyspace.shards(number).into_iter();
            let there = shards.filter(|shard| !shard.is_expected);
            there.map(move |shard| (keyspace, shard))
        });
        let losses = shards.filter_map(|(keyspace, shard)| {
            let home = self.now.partition_of(shard.home);
            let owners: BTreeSet<&NodeName> = self.now.row(home).iter().collect();
            let gone = owners.intersection(&lost).count();
            let name = match (shard.first, keyspace.end_after_merge(&shard)) {
                (0, SLOTS) => keyspace.name.clone(),
                (first, end) => format!("{}, slots {first} to {}", keyspace.name, end - 1),
            };
            // If at most half are lost, a survivor has every acknowledged write.
            match gone {
                all if all == owners.len() => Some(format!(
                    "ALL replicas of Raft keyspace {name} are lost: it restarts empty"
                )),
                count if count > owners.len() / 2 => Some(format!(
                    "{gone} of {} replicas of Raft keyspace {name} are lost: it continues \
                     from the most up-to-date survivor, which may lack the latest acknowledged \
                     writes",
                    owners.len()
                )),
                _ => None,
            }
        });
        losses.collect()
    }

    fn loss(&self, change: &Change) -> String {
        let Some(node) = change.node() else {
            return String::new();
        };
        let copies = self.now.copies(node);
        let only = self.forced.only_copies(node);
        let description = match change {
            Change::Rejoin { .. } => format!("{node} rejoins with an empty data directory"),
            _ => format!("{node} is removed without handoff"),
        };
        let refill = match (copies, only) {
            (0, _) => "it holds no replicas".to_owned(),
            (_, 0) => format!(
                "its {copies} replicas are lost and will be rebuilt from the other owners; \
                 data stored only on it, or also on nodes that fail before the rebuild, is \
                 lost"
            ),
            _ => format!(
                "its {copies} replicas are lost, and {only} partitions have NO OTHER replica: \
                 all of their data is lost"
            ),
        };
        format!("{description}: {refill}")
    }

    /// Returns the end of a warning about `change`, which is empty if nothing could be saved.
    fn lossless_alternative(&self, change: &Change) -> String {
        match change {
            Change::Remove { node } | Change::ForceReplace { node, .. }
                if self.now.copies(node) > 0 =>
            {
                format!(
                    "; if it is running, `rkv cluster leave {node}` or a replace without --force \
                     loses nothing"
                )
            }
            _ => String::new(),
        }
    }

    fn too_few_nodes(&self) -> Option<String> {
        let replicas = usize::from(self.proposed.replicas);
        let owners: BTreeSet<&NodeName> = self.goal.iter().flatten().collect();
        let short =
            |rows: &[ReplicaSet]| rows.iter().filter(|row| nodes_in(row) < replicas).count();
        let (then, now) = (short(self.goal), short(&self.now.rows));
        let all = self.goal.len();
        if owners.len() < replicas {
            Some(format!(
                "{replicas} replicas need {replicas} nodes, but the cluster will have {}: every \
                 partition will have several replicas on one node ({now} of {all} do now); add \
                 nodes with `rkv cluster join`",
                owners.len()
            ))
        } else if then > 0 {
            Some(format!(
                "{then} of {all} partitions will not have their {replicas} replicas on \
                 distinct nodes (currently {now} do not)"
            ))
        } else {
            None
        }
    }

    fn shared_zones(&self) -> Option<String> {
        if self
            .proposed
            .members
            .values()
            .all(|member| member.zone.is_none())
        {
            return None;
        }
        let shared = |ring: &Ring, rows: &[ReplicaSet]| {
            let shares = |row: &&ReplicaSet| zones_in(ring, row.iter()) < nodes_in(row);
            rows.iter().filter(shares).count()
        };
        let owners: BTreeSet<&NodeName> = self.goal.iter().flatten().collect();
        let zone = |node: &&NodeName| self.proposed.members.get(*node)?.zone.as_ref();
        let then = shared(self.proposed, self.goal);
        if then == 0 || !owners.iter().any(|node| zone(node).is_some()) {
            return None;
        }
        Some(format!(
            "{then} of {} partitions will have replicas that share a zone ({} do now): {} nodes in {} zones for {} \
             replicas; see `rkv cluster zone`",
            self.goal.len(),
            shared(self.now, &self.now.rows),
            owners.len(),
            zones_in(self.proposed, owners.iter().copied()),
            self.proposed.replicas
        ))
    }

    /// Names the nodes of small zones that get far more than their share, as after a mistyped zone.
    fn overloaded_nodes(&self) -> Vec<String> {
        let ring = self.proposed;
        let members = || ring.members.iter().filter(|(_, it)| it.status.claims());
        let names = || members().map(|(name, _)| name);
        let has_choice = members().count() > usize::from(ring.replicas);
        if ring.placement.is_balanced() || !has_choice || zones_in(ring, names()) < 2 {
            return Vec::new();
        }
        let goal = Ownership::of(self.goal);
        let total: usize = names().map(|name| goal.copies(name)).sum();
        let weights: f64 = members().map(|(_, member)| member.weight).sum();
        let overloaded = members().filter_map(|(name, member)| {
            let (copies, share) = (goal.copies(name), total as f64 * member.weight / weights);
            (copies as f64 > (MAX_OVERLOAD * share).max(share.ceil())).then(|| {
                format!(
                    "{name} will hold {copies} replicas, {:.1} times its weighted share; check \
                     its zone ({}), or add nodes to that zone",
                    copies as f64 / share,
                    member.zone.as_deref().unwrap_or("none")
                )
            })
        });
        overloaded.collect()
    }

    fn not_waited_for(&self) -> Vec<String> {
        let members = self.proposed.members.iter();
        let down = members.filter(|(_, member)| member.status == Status::Down);
        down.map(|(name, _)| {
            format!(
                "{name} is down: it keeps its replicas and gets no new ones until it returns; \
                 to remove it permanently, run `rkv cluster remove {name}`"
            )
        })
        .collect()
    }
}

fn nodes_in(row: &ReplicaSet) -> usize {
    row.iter().collect::<BTreeSet<_>>().len()
}

fn zones_in<'a>(ring: &Ring, nodes: impl Iterator<Item = &'a NodeName>) -> usize {
    let zone = |node| ring.zone_of(node);
    nodes.map(zone).collect::<BTreeSet<_>>().len()
}
