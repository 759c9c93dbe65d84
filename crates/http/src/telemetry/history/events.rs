//! Derives events from successive observations of a node's status, and merges those of all nodes.
//!
//! A node reports its own alarms and elections. Every node reports changes of liveness and of the
//! ring, so [`merge`] combines the reports of one change. A state that lasts less than the time
//! between two observations may yield no event.

use std::collections::{BTreeMap, BTreeSet};

use rkv_messages::alarm::AlarmKind;
use rkv_ring::{ClusterId, NodeName, Status};
use serde::{Deserialize, Serialize};

/// Equal events of different observers within this time are one event.
const MERGE_WINDOW_MS: u64 = 30_000;
/// Maximum number of keyspaces that an event names.
const MAX_NAMES: usize = 4;
/// Maximum length of an event's text, in characters.
const MAX_TEXT_CHARS: usize = 300;

/// The type of an event.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EventKind {
    Started,
    NodeDown,
    NodeUp,
    Membership,
    Transfers,
    Keyspace,
    Election,
    Alarm,
    AlarmCleared,
    /// A type that a newer version has added.
    #[serde(other)]
    Other,
}

/// A change that one node has observed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Event {
    /// Cluster time in Unix milliseconds.
    pub(crate) at_ms: u64,
    pub(crate) kind: EventKind,
    /// The affected node, if any.
    pub(crate) node: Option<NodeName>,
    pub(crate) text: String,
}

/// The leader of a shard.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Leadership {
    pub(crate) node: NodeName,
    /// `None` if the leader is another node.
    pub(crate) term: Option<u64>,
}

/// The status of a node at one moment.
#[derive(Debug, Clone)]
pub(crate) struct Observation {
    pub(crate) cluster: ClusterId,
    /// The status of each member, and whether it is up if that is known.
    pub(crate) members: BTreeMap<NodeName, (Status, Option<bool>)>,
    pub(crate) has_handoffs: bool,
    /// The number of shards of each keyspace; 0 for a quorum keyspace.
    pub(crate) keyspaces: BTreeMap<String, usize>,
    /// By keyspace and first slot, the leaders whose elections this node reports.
    pub(crate) leaders: BTreeMap<(String, u16), Leadership>,
    /// This node's alarms.
    pub(crate) alarms: BTreeMap<AlarmKind, String>,
}

type Change = (EventKind, Option<NodeName>, String);

/// Compares each observation of one node with the previous one.
#[derive(Debug)]
pub(crate) struct Detector {
    me: NodeName,
    previous: Option<Observation>,
}

impl Detector {
    pub(crate) fn new(me: NodeName) -> Detector {
        Detector { me, previous: None }
    }

    /// Returns the events between the previous observation and `now`.
    pub(crate) fn step(&mut self, at_ms: u64, now: Observation) -> Vec<Event> {
        let me = &self.me;
        let mut changes = Vec::new();
        let before = self.previous.take().unwrap_or_else(|| {
            changes.push((
                EventKind::Started,
                Some(me.clone()),
                format!("{me} started"),
            ));
            Observation {
                leaders: BTreeMap::new(),
                alarms: BTreeMap::new(),
                ..now.clone()
            }
        });
        // A joining node replaces its whole ring, whose members and keyspaces are not new.
        if before.cluster == now.cluster {
            member_changes(&before, &now, &mut changes);
            ring_changes(&before, &now, &mut changes);
        }
        elections(&before, &now, &mut changes);
        alarm_changes(me, &before, &now, &mut changes);
        self.previous = Some(now);
        let event = |(kind, node, text): Change| Event {
            at_ms,
            kind,
            node,
            text: text.chars().take(MAX_TEXT_CHARS).collect(),
        };
        changes.into_iter().map(event).collect()
    }
}

fn member_changes(before: &Observation, now: &Observation, changes: &mut Vec<Change>) {
    let mut add = |kind, node: &NodeName, text: &str| {
        changes.push((kind, Some(node.clone()), format!("{node} {text}")));
    };
    for (node, (status, is_up)) in &now.members {
        let old = before.members.get(node);
        let text = match (old.map(|old| old.0), status) {
            (Some(old), new) if old == *new => None,
            (_, Status::Joining) => Some("requested to join"),
            (None | Some(Status::Joining), Status::Valid) => Some("joined the cluster"),
            (_, Status::Valid) => Some("is a full member again"),
            (_, Status::Leaving) => Some("is leaving"),
            (_, Status::Exiting) => Some("has handed off its replicas"),
            (_, Status::Down) => Some("was marked as down"),
        };
        if let Some(text) = text {
            add(EventKind::Membership, node, text);
        }
        match (old.and_then(|old| old.1), is_up) {
            (Some(true), Some(false)) => add(EventKind::NodeDown, node, "became unreachable"),
            (Some(false), Some(true)) => add(EventKind::NodeUp, node, "is reachable again"),
            _ => {}
        }
    }
    for (node, (status, _)) in &before.members {
        let text = match status {
            _ if now.members.contains_key(node) => continue,
            Status::Joining => "is no longer joining",
            _ => "is no longer a member",
        };
        add(EventKind::Membership, node, text);
    }
}

fn ring_changes(before: &Observation, now: &Observation, changes: &mut Vec<Change>) {
    if before.has_handoffs != now.has_handoffs {
        let verb = if now.has_handoffs { "started" } else { "ended" };
        changes.push((
            EventKind::Transfers,
            None,
            format!("Ownership handoff {verb}"),
        ));
    }
    let mut add = |text| changes.push((EventKind::Keyspace, None, text));
    for (name, shards) in &now.keyspaces {
        match before.keyspaces.get(name) {
            None => add(format!("Keyspace {name} was created")),
            Some(old @ 1..) if old < shards => add(format!("A shard of {name} was split")),
            Some(old) if old > shards && *shards > 0 => {
                add(format!("Shards of {name} were merged"))
            }
            Some(_) => {}
        }
    }
    for name in before.keyspaces.keys() {
        if !now.keyspaces.contains_key(name) {
            add(format!("Keyspace {name} was dropped"));
        }
    }
}

/// Adds one event per new leader, because a failure can start the elections of many shards.
fn elections(before: &Observation, now: &Observation, changes: &mut Vec<Change>) {
    let mut won = BTreeMap::<&NodeName, BTreeMap<&str, Vec<Option<u64>>>>::new();
    for (shard, leader) in &now.leaders {
        if before.leaders.get(shard) != Some(leader) {
            let keyspaces = won.entry(&leader.node).or_default();
            keyspaces.entry(&shard.0).or_default().push(leader.term);
        }
    }
    for (node, keyspaces) in won {
        let name = |(name, terms): (&&str, &Vec<Option<u64>>)| {
            let shards = now.keyspaces.get(*name).copied().unwrap_or(1);
            match terms[..] {
                _ if shards > 1 => format!("{name} ({} of {shards} shards)", terms.len()),
                [Some(term)] => format!("{name} (term {term})"),
                _ => (*name).to_owned(),
            }
        };
        let names: Vec<String> = keyspaces.iter().take(MAX_NAMES).map(name).collect();
        let mut text = format!("{node} became the leader of {}", names.join(", "));
        if keyspaces.len() > MAX_NAMES {
            text += &format!(" and {} more", keyspaces.len() - MAX_NAMES);
        }
        changes.push((EventKind::Election, Some(node.clone()), text));
    }
}

fn alarm_changes(
    me: &NodeName,
    before: &Observation,
    now: &Observation,
    changes: &mut Vec<Change>,
) {
    for (cause, problem) in &now.alarms {
        if !before.alarms.contains_key(cause) {
            changes.push((
                EventKind::Alarm,
                Some(me.clone()),
                format!("{me}: {problem}"),
            ));
        }
    }
    for cause in before.alarms.keys() {
        if !now.alarms.contains_key(cause) {
            let text = format!("{me}: the alarm {} has cleared", cause.as_str());
            changes.push((EventKind::AlarmCleared, Some(me.clone()), text));
        }
    }
}

/// An event with all nodes that observed it. Its time is that of the first.
#[derive(Debug, PartialEq, Serialize)]
pub(crate) struct ClusterEvent {
    #[serde(flatten)]
    event: Event,
    seen_by: BTreeSet<NodeName>,
}

/// Combines the events of several observers. Returns them newest first.
pub(crate) fn merge(mut observed: Vec<(Event, NodeName)>) -> Vec<ClusterEvent> {
    observed.sort();
    let mut merged: Vec<ClusterEvent> = Vec::new();
    let mut latest_by_text = BTreeMap::<String, usize>::new();
    for (event, observer) in observed {
        let latest = latest_by_text.get(&event.text).map(|at| &mut merged[*at]);
        let same = latest.filter(|it| event.at_ms - it.event.at_ms <= MERGE_WINDOW_MS);
        // An observer that repeats an event has seen it happen again.
        if !same.is_some_and(|it| it.seen_by.insert(observer.clone())) {
            latest_by_text.insert(event.text.clone(), merged.len());
            let seen_by = [observer].into();
            merged.push(ClusterEvent { event, seen_by });
        }
    }
    merged.reverse();
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Watcher(Detector, Observation);

    impl Watcher {
        /// Returns node `a` in a cluster with `b`, after its first observation.
        fn started() -> Watcher {
            let members = [("a", Some(true)), ("b", None)];
            let observation = Observation {
                cluster: ClusterId(1),
                members: members
                    .map(|(it, up)| (it.into(), (Status::Valid, up)))
                    .into(),
                has_handoffs: false,
                keyspaces: [("orders".to_owned(), 1)].into(),
                leaders: BTreeMap::new(),
                alarms: BTreeMap::new(),
            };
            let mut watcher = Watcher(Detector::new("a".into()), observation);
            assert_eq!(watcher.after(|_| ()), "a started");
            watcher
        }

        fn after<T>(&mut self, change: impl FnOnce(&mut Observation) -> T) -> String {
            change(&mut self.1);
            let events = self.0.step(0, self.1.clone());
            assert_eq!(
                self.0.step(1, self.1.clone()),
                [],
                "an event must not repeat"
            );
            Vec::from_iter(events.into_iter().map(|event| event.text)).join("; ")
        }

        fn member(&mut self, node: &str, status: Status, is_up: bool) -> String {
            self.after(|it| it.members.insert(node.into(), (status, Some(is_up))))
        }
    }

    fn lead(observation: &mut Observation, keyspace: &str, slot: u16, term: u64) {
        let (node, term) = ("a".into(), Some(term));
        let shard = (keyspace.to_owned(), slot);
        observation.leaders.insert(shard, Leadership { node, term });
    }

    #[test]
    fn liveness_changes_are_events_but_first_contact_is_not() {
        let mut a = Watcher::started();
        assert_eq!(a.member("b", Status::Valid, true), "");
        assert_eq!(a.member("b", Status::Valid, false), "b became unreachable");
        assert_eq!(a.member("b", Status::Valid, true), "b is reachable again");
    }

    #[test]
    fn membership_is_followed_from_join_to_removal() {
        let mut a = Watcher::started();
        assert_eq!(a.member("c", Status::Joining, true), "c requested to join");
        assert_eq!(a.member("c", Status::Valid, true), "c joined the cluster");
        assert_eq!(
            a.after(|it| it.has_handoffs = true),
            "Ownership handoff started"
        );
        assert_eq!(a.member("c", Status::Leaving, true), "c is leaving");
        let removed = a.after(|it| it.members.remove(&NodeName::from("c")));
        assert_eq!(removed, "c is no longer a member");
    }

    #[test]
    fn joining_node_does_not_report_the_existing_cluster_as_new() {
        let mut a = Watcher::started();
        a.1.cluster = ClusterId(2);
        a.1.keyspaces.clear();
        assert_eq!(a.member("z", Status::Valid, true), "");
    }

    #[test]
    fn each_new_term_of_a_leader_is_an_election() {
        let mut a = Watcher::started();
        for term in [2, 3] {
            let expected = format!("a became the leader of orders (term {term})");
            assert_eq!(a.after(|it| lead(it, "orders", 0, term)), expected);
        }
        assert_eq!(a.after(|it| it.leaders.clear()), "");
    }

    #[test]
    fn simultaneous_elections_are_one_event() {
        let mut a = Watcher::started();
        let split = a.after(|it| it.keyspaces.insert("orders".to_owned(), 900));
        assert_eq!(split, "A shard of orders was split");
        let elected = a.after(|it| {
            (0..300).for_each(|slot| lead(it, "orders", slot, 2));
            (0..9).for_each(|number| lead(it, &format!("s{number}"), 0, 1));
        });
        assert_eq!(
            elected,
            "a became the leader of orders (300 of 900 shards), s0 (term 1), s1 (term 1), \
             s2 (term 1) and 6 more"
        );
    }

    #[test]
    fn alarm_is_reported_when_raised_and_cleared_but_not_when_reworded() {
        let mut a = Watcher::started();
        let mut raise =
            |problem: &str| a.after(|it| it.alarms.insert(AlarmKind::DiskSlow, problem.into()));
        assert_eq!(raise("a sync took 2 s"), "a: a sync took 2 s");
        assert_eq!(raise("a sync took 3 s"), "");
        assert_eq!(
            a.after(|it| it.alarms.clear()),
            "a: the alarm disk_slow has cleared"
        );
    }

    #[test]
    fn merge_combines_observers_and_keeps_repetitions() {
        let down = |(at_ms, observer): (u64, &str)| {
            let event = Event {
                at_ms,
                kind: EventKind::NodeDown,
                node: Some("c".into()),
                text: "c became unreachable".to_owned(),
            };
            (event, observer.into())
        };
        let observed = [
            (1_400, "a"),
            (1_000, "b"),
            (9_000, "a"),
            (9_100, "b"),
            (99_000, "d"),
        ];
        let merged = merge(observed.map(down).into());
        let shown = merged.iter().map(|it| (it.event.at_ms, it.seen_by.len()));
        assert_eq!(Vec::from_iter(shown), [(99_000, 1), (9_000, 2), (1_000, 2)]);
    }
}
