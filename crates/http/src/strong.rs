//! What members report of strong keyspaces, put together: who leads each, and whether its copies are where the ring wants them.

use std::collections::BTreeSet;

use rkv_messages::groups::{GroupReport, Led};
use rkv_ring::keyspace::{Keyspace, Wish};
use rkv_ring::slot::SLOTS;
use rkv_ring::{NodeName, Partition, Slot};
use serde::Serialize;

use super::survey::Survey;

/// A shard of a strong keyspace that somebody has used.
pub(crate) struct Strong<'a> {
    pub(crate) name: &'a str,
    /// The keyspace, with the slots if it has several shards.
    pub(crate) what: String,
    /// Its slots: the first, and the first behind them.
    pub(crate) slots: (u16, u16),
    /// The number of its group.
    pub(crate) group: u64,
    /// What is wished of it.
    pub(crate) wish: Option<&'a Wish>,
    /// Its copies are on the owners of this partition.
    pub(crate) home: Partition,
    /// A slot of it.
    pub(crate) home_slot: Slot,
    /// Who leads, and what that says; none: nobody, as far as members have reported.
    pub(crate) leader: Option<(&'a NodeName, &'a GroupReport, &'a Led)>,
    /// The nodes whose replicas have stopped.
    pub(crate) stopped: BTreeSet<&'a NodeName>,
    /// The number of replicas that members have reported.
    replicas: usize,
    survey: &'a Survey,
}

/// The shards of all strong keyspaces, counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub(crate) struct Shards {
    all: usize,
    /// Those that serve nothing.
    without_leader: usize,
    /// Those that are being split or merged.
    changing: usize,
}

impl Survey {
    /// How many shards there are, and how they are.
    pub(crate) fn shards(&self) -> Shards {
        let mut shards = Shards::default();
        for shard in self.strong() {
            shards.all += 1;
            shards.without_leader += usize::from(shard.leader.is_none());
            shards.changing += usize::from(shard.wish.is_some());
        }
        shards
    }

    /// All shards that the ring lists.
    pub(crate) fn strong(&self) -> impl Iterator<Item = Strong<'_>> {
        let keyspaces = self.ring().keyspaces.all();
        keyspaces.flat_map(|(number, listed)| self.shards_of(number, listed))
    }

    /// The shards of one keyspace.
    pub(crate) fn shards_of<'a>(&'a self, number: u32, listed: &'a Keyspace) -> Vec<Strong<'a>> {
        let shards = listed.shards(number).into_iter();
        let there = shards.filter(|shard| !shard.is_expected);
        let shown = there.map(|shard| {
            let id = (shard.number, shard.generation);
            let reports = self.reports.iter();
            let all = reports.flat_map(|(node, of)| of.groups.iter().map(move |it| (node, it)));
            let mut of_this = all.filter(|(_, it)| (it.group.number, it.group.generation) == id);
            let stopped = of_this.clone().filter(|(_, report)| report.is_stopped);
            let (first, end) = (shard.first, shard.end);
            Strong {
                name: &listed.name,
                what: match (first, end) {
                    (0, SLOTS) => listed.name.clone(),
                    _ => format!("{}, slots {first} to {},", listed.name, end - 1),
                },
                slots: (first, end),
                group: shard.number,
                wish: shard.wish.map(|(_, wish)| wish),
                home: self.ring().partition_of(shard.home),
                home_slot: shard.home,
                stopped: stopped.map(|(node, _)| node).collect(),
                replicas: of_this.clone().count(),
                leader: of_this.find_map(|(node, it)| Some((node, it, it.led.as_ref()?))),
                survey: self,
            }
        });
        shown.collect()
    }
}

impl Strong<'_> {
    /// Whether its majority needs this node.
    pub(crate) fn needs(&self, node: &NodeName) -> bool {
        let leader = self.leader.as_ref();
        leader.is_none_or(|(_, _, led)| {
            // The leader of an idle group does not notice that a follower has stopped.
            let running = || led.voters.iter().filter(|it| !self.stopped.contains(it));
            let is_last_of_majority = !self.stopped.is_empty()
                && running().any(|voter| voter == node)
                && running().count() <= led.voters.len() / 2 + 1;
            is_last_of_majority || led.needs.contains(node)
        })
    }

    /// Returns whether the shard has no leader, and too many stopped replicas to elect one.
    pub(crate) fn is_halted(&self) -> bool {
        self.leader.is_none() && !self.stopped.is_empty() && 2 * self.stopped.len() >= self.replicas
    }

    /// What is lost for good if these nodes go: most of its copies are on them, and they do not answer. Those who do hand over what
    /// they have.
    pub(crate) fn loses(&self, gone: &BTreeSet<&NodeName>) -> Option<String> {
        let voters: BTreeSet<&NodeName> = match &self.leader {
            Some((_, _, led)) => led.voters.iter().collect(),
            None => self.survey.ring().row(self.home).iter().collect(),
        };
        let lost = voters.intersection(gone).copied();
        let lost: Vec<&str> = lost
            .filter(|node| !self.survey.view.is_up(node))
            .map(NodeName::as_str)
            .collect();
        let what = &self.what;
        let names = lost.join(", ");
        let remedy = "start them before the commit, if that is possible: then nothing is lost";
        match lost.len() {
            all if all == voters.len() => Some(format!(
                "ALL copies of strong keyspace {what} are on {names}, which do not answer: it begins empty; {remedy}"
            )),
            most if most > voters.len() / 2 => Some(format!(
                "{most} of {} copies of strong keyspace {what} are on {names}, which do not answer: it goes on from what is left, and \
                 what it acknowledged last may be missing there; {remedy}",
                voters.len()
            )),
            _ => None,
        }
    }

    /// Why its copies are not where the ring wants them; none: they are, as far as its nodes can be reached.
    pub(crate) fn waits_for(&self) -> Option<String> {
        let what = &self.what;
        if let Some(node) = self.stopped.first() {
            return Some(format!("keyspace {what} has a stopped replica on {node}"));
        }
        let Some((_, report, led)) = &self.leader else {
            return Some(format!("keyspace {what} has no leader"));
        };
        let ring = self.survey.ring();
        if report.ring == (ring.lineage, ring.epoch) && led.is_placed {
            return None;
        }
        let row = ring.next.get(&self.home);
        let row = row.unwrap_or_else(|| ring.row(self.home));
        let wanted: BTreeSet<&NodeName> = row.iter().collect();
        let voters: BTreeSet<&NodeName> = led.voters.iter().collect();
        let mut missing = wanted.difference(&voters).peekable();
        if missing.peek().is_some() && !missing.any(|node| self.survey.view.is_up(node)) {
            return None;
        }
        let list = |nodes: &BTreeSet<&NodeName>| {
            let names: Vec<&str> = nodes.iter().map(|node| node.as_str()).collect();
            names.join(", ")
        };
        Some(format!(
            "keyspace {what} goes from {} to {}",
            list(&voters),
            list(&wanted)
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use rkv_messages::message::ServiceId;
    use rkv_ring::keyspace::{KeyspaceChange, group_number};
    use rkv_server::GroupId;
    use rkv_vnode::View;

    use super::super::can_stop;
    use super::super::settled;
    use super::super::survey::fixture::*;
    use super::*;

    /// node1 to node3 with database 1, as its leader node2 reports it.
    fn used(down: &[&str], led: Option<Led>) -> Survey {
        let mut ring = cluster(3);
        let begin = KeyspaceChange::Begin {
            name: "strong".to_owned(),
            group: 0,
            over: None,
            founder: "node1".into(),
            store: 7,
            is_machine: false,
        };
        ring.keyspaces = ring.keyspaces.after(&begin, 3).unwrap();
        let report = GroupReport {
            group: GroupId {
                cluster: ring.cluster,
                number: group_number(1),
                generation: 1,
            },
            ring: (ring.lineage, ring.epoch),
            keys: 5,
            slots: (0, SLOTS),
            is_lost: false,
            is_stopped: false,
            led,
        };
        reporting(survey(ring, down), "node2", |it| it.groups.push(report))
    }

    fn nodes(names: &[&str]) -> BTreeSet<NodeName> {
        names.iter().map(|name| NodeName::from(*name)).collect()
    }

    /// Lost without it: `wait` returns before database 1 has its copies, and who then stops two nodes loses it.
    #[test]
    fn a_cluster_settles_with_its_strong_copies() {
        let waits = |down: &[&str], voters: &[&str], is_placed| {
            let led = Led {
                voters: nodes(voters),
                is_placed,
                ..Led::default()
            };
            let shown = json(&settled::document(&used(down, Some(led))));
            let is_settled = shown["settled"] == true;
            assert_eq!(is_settled, shown["waits_for"] == serde_json::json!([]));
            !is_settled
        };
        let all = ["node1", "node2", "node3"];
        assert!(!waits(&[], &all, true));
        assert!(waits(&[], &all, false), "on another store");
        assert!(waits(&[], &["node2"], false));
        assert!(!waits(&["node3"], &["node1", "node2"], false), "it is away");
        let shown = json(&settled::document(&used(&[], None)));
        assert_eq!(shown["waits_for"][0], "keyspace strong has no leader");
    }

    /// Lost without it: a machine has fewer copies than it could, or one where nobody can carry its commands out.
    #[test]
    fn a_machine_lies_where_programs_run_it() {
        let mut ring = cluster(5);
        let begin = KeyspaceChange::Begin {
            name: "store".to_owned(),
            group: 0,
            over: None,
            founder: "node1".into(),
            store: 7,
            is_machine: true,
        };
        ring.keyspaces = ring.keyspaces.after(&begin, 3).unwrap();
        let row = |view: &View| rkv_server::seen_by_groups(view).groups[0].row.clone();
        let mut view = View::new("node1".into(), Arc::new(ring));
        let owners = row(&view);
        let offered = |name: &str| [(ServiceId(200), name.to_owned())].into();
        for node in &owners {
            view = view.with_offered(node, offered("machine store"));
        }
        assert_eq!(row(&view), owners);
        view = view.with_offered(&owners[0], offered("machine another"));
        let others = row(&view);
        assert_eq!((others.len(), &others[..2]), (3, &owners[1..]));
        assert!(!others.contains(&owners[0]));
    }

    /// Lost without it: an operator removes two dead nodes, and with them what a strong keyspace acknowledged last, without a word.
    #[test]
    fn a_plan_says_which_keyspaces_lose_their_last_writes() {
        let loses = |down: &[&str], gone: &[&str]| {
            // Who leads is down itself, so the owners of its home are counted.
            let survey = survey(used(&[], None).ring().clone(), down);
            let gone = nodes(gone);
            let gone = gone.iter().collect();
            let losses: Vec<_> = survey.strong().filter_map(|it| it.loses(&gone)).collect();
            losses.concat()
        };
        assert_eq!(loses(&[], &["node2", "node3"]), "", "they hand over");
        assert_eq!(loses(&["node3"], &["node2", "node3"]), "");
        let most = loses(&["node2", "node3"], &["node2", "node3"]);
        assert!(most.starts_with("2 of 3 copies of strong keyspace strong are on node2, node3"));
    }

    #[test]
    fn stopped_replica_does_not_count_towards_the_majority() {
        let led = Led {
            voters: nodes(&["node1", "node2", "node3"]),
            is_placed: true,
            ..Led::default()
        };
        let healthy = used(&[], Some(led));
        let stopped = GroupReport {
            is_stopped: true,
            led: None,
            ..healthy.reports[&NodeName::from("node2")].groups[0].clone()
        };
        let survey = reporting(healthy, "node3", |it| it.groups.push(stopped));
        let shard = survey.strong().next().unwrap();
        let needed = ["node1", "node2", "node3"].map(|node| shard.needs(&node.into()));
        assert_eq!(needed, [true, true, false]);
        assert!(shard.waits_for().unwrap().contains("replica on node3"));
        assert!(!shard.is_halted());
    }

    /// Lost without it: a rolling upgrade stops the node that database 1 cannot do without.
    #[test]
    fn who_is_needed_may_not_stop() {
        let led = Led {
            needs: nodes(&["node1"]),
            ..Led::default()
        };
        let survey = used(&[], Some(led));
        let shown = |node: &str| json(&can_stop::document(&survey, node.into()));
        assert_eq!(shown("node3")["can_stop"], true);
        let refused = shown("node1");
        assert_eq!(
            (&refused["can_stop"], &refused["keyspaces"][0]),
            (&false.into(), &"strong".into())
        );
        assert!(
            refused["reason"]
                .as_str()
                .unwrap()
                .contains("keyspace strong")
        );
    }
}
