//! Short conversations between replicas whose messages and writes arrive at once.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use rkv_raft::{
    Append, Base, Content, Effect, Entry, Event, Group, Members, Message, Options, Position,
    Proposal, Refusal, ReplicaId, RequestId, Role, Saved, Site, StoreId, Vote,
};
use rkv_ring::NodeName;

fn replica(name: &str, number: u64) -> ReplicaId {
    let site = Site {
        node: NodeName::from(name),
        store: StoreId(number),
    };
    ReplicaId { site, number }
}

/// Replicas without a network or disks between them.
#[derive(Default)]
struct Room {
    now: u64,
    groups: BTreeMap<ReplicaId, Group>,
    applied: BTreeMap<ReplicaId, Vec<Bytes>>,
    answered: Vec<RequestId>,
    refused: Vec<(RequestId, Refusal)>,
    leaders: Vec<ReplicaId>,
    stopped: Vec<ReplicaId>,
    options: Options,
    /// The last entry that each has applied.
    at: BTreeMap<ReplicaId, u64>,
}

impl Room {
    /// A group of three that was just founded.
    fn of_three() -> Room {
        Room::of(&[replica("a", 1), replica("b", 2), replica("c", 3)])
    }

    fn of(founders: &[ReplicaId]) -> Room {
        let mut room = Room::default();
        for founder in founders {
            room.open(founder, Saved::default());
            let members = Members::of(founders.iter().cloned());
            room.step(founder, Event::Found(members));
        }
        room
    }

    fn open(&mut self, id: &ReplicaId, saved: Saved) {
        let options = self.options.clone();
        let group = Group::open(id.clone(), saved, id.number, self.now, options);
        self.groups.insert(id.clone(), group.unwrap());
    }

    /// Gives a replica an event, and everybody what follows from it.
    fn step(&mut self, to: &ReplicaId, event: Event) {
        let mut events = VecDeque::from([(to.clone(), event)]);
        while let Some((id, event)) = events.pop_front() {
            let mut effects = Vec::new();
            let Some(group) = self.groups.get_mut(&id) else {
                continue;
            };
            group.step(self.now, event, &mut effects);
            for effect in effects {
                events.extend(self.carry_out(&id, effect));
            }
        }
    }

    fn carry_out(&mut self, id: &ReplicaId, effect: Effect) -> Vec<(ReplicaId, Event)> {
        match effect {
            Effect::Write { write, .. } => return vec![(id.clone(), Event::Landed { write })],
            Effect::Send { to, message } => {
                let from = id.clone();
                return vec![(to, Event::Heard { from, message })];
            }
            Effect::SendSnapshot { to } => return self.copy(id, to),
            Effect::Apply {
                index,
                entry,
                request,
            } => {
                self.at.insert(id.clone(), index);
                self.apply(id, entry, request);
            }
            Effect::ReadAt { request, .. } => self.answered.push(request),
            Effect::Refused { request, why } => self.refused.push((request, why)),
            Effect::Role(Role::Leader) => self.leaders.push(id.clone()),
            Effect::Stopped { .. } => self.stopped.push(id.clone()),
            _ => {}
        }
        Vec::new()
    }

    /// A replica gets another's state, if it is there.
    fn copy(&mut self, from: &ReplicaId, to: ReplicaId) -> Vec<(ReplicaId, Event)> {
        let ended = (from.clone(), Event::SnapshotEnded { to: to.clone() });
        let base = self.groups[from].head(self.at[from]);
        let Some(base) = base.filter(|_| self.groups.contains_key(&to)) else {
            return vec![ended];
        };
        self.applied.insert(to.clone(), self.applied[from].clone());
        vec![(to, Event::Received(base)), ended]
    }

    fn apply(&mut self, id: &ReplicaId, entry: Entry, request: Option<RequestId>) {
        if let Content::Proposal(Proposal::Command { body, .. }) = entry.content {
            self.applied.entry(id.clone()).or_default().push(body);
            self.answered.extend(request);
        }
    }

    /// Lets time pass until `ready` holds; panics after a minute.
    fn wait(&mut self, ready: impl Fn(&Room) -> bool) {
        let end = self.now + 60_000;
        while !ready(self) {
            assert!(self.now < end, "nothing more happens");
            let due = |group: &Group| group.due();
            let next = self.groups.values().filter_map(due).min();
            self.now = next.unwrap_or(end).max(self.now + 1).min(end);
            let late = |group: &Group| group.due().is_some_and(|due| due <= self.now);
            let late = self.groups.iter().filter(|(_, group)| late(group));
            let late: Vec<ReplicaId> = late.map(|(id, _)| id.clone()).collect();
            for id in late {
                self.step(&id, Event::Tick);
            }
        }
    }

    fn leader(&mut self) -> ReplicaId {
        self.wait(|room| !room.leaders.is_empty());
        self.leaders.last().unwrap().clone()
    }

    fn propose(&mut self, to: &ReplicaId, number: u64, body: &'static [u8]) {
        let request = RequestId(number);
        let body = Bytes::from_static(body);
        let proposal = Proposal::Command { id: None, body };
        self.step(to, Event::Propose { request, proposal });
    }
}

/// Lost without it: nothing at all works.
#[test]
fn three_elect_a_leader_and_all_apply_what_it_is_given() {
    let mut room = Room::of_three();
    let leader = room.leader();
    room.propose(&leader, 1, b"one");
    room.propose(&leader, 2, b"two");
    assert_eq!(room.answered, [RequestId(1), RequestId(2)]);
    room.wait(|room| room.applied.len() == 3 && room.applied.values().all(|a| a.len() == 2));
    for applied in room.applied.values() {
        assert_eq!(
            applied,
            &[Bytes::from_static(b"one"), Bytes::from_static(b"two")]
        );
    }
}

/// Lost without it: a client that asks the wrong node does not find the leader.
#[test]
fn a_follower_names_the_leader() {
    let mut room = Room::of_three();
    let leader = room.leader();
    let other = room
        .groups
        .keys()
        .find(|id| **id != leader)
        .unwrap()
        .clone();
    room.propose(&other, 1, b"one");
    let leader = Some(leader);
    assert_eq!(
        room.refused,
        [(RequestId(1), Refusal::NotLeader { leader })]
    );
}

/// Lost without it: a read at a leader that was replaced shows what is long overwritten.
#[test]
fn a_read_waits_for_a_majority() {
    let mut room = Room::of_three();
    let leader = room.leader();
    room.step(
        &leader,
        Event::Read {
            request: RequestId(1),
        },
    );
    assert_eq!(room.answered, [RequestId(1)]);
    room.groups.retain(|id, _| *id == leader);
    room.step(
        &leader,
        Event::Read {
            request: RequestId(2),
        },
    );
    assert_eq!(room.answered, [RequestId(1)]);
    room.wait(|room| !room.refused.is_empty());
    let why = Refusal::NotLeader { leader: None };
    assert_eq!(room.refused, [(RequestId(2), why)]);
}

/// Lost without it: a thousand idle groups keep a core busy, or a sleeping group never serves again.
#[test]
fn an_idle_group_falls_silent_and_wakes_with_a_request() {
    let mut room = Room::of_three();
    let leader = room.leader();
    room.wait(|room| room.groups.values().all(|group| group.due().is_none()));
    let follower = room
        .groups
        .keys()
        .find(|id| **id != leader)
        .unwrap()
        .clone();
    room.propose(&leader, 1, b"one");
    assert_eq!(room.answered, [RequestId(1)]);
    room.wait(|room| room.groups.values().all(|group| group.due().is_none()));
    room.groups.remove(&leader);
    room.leaders.clear();
    room.propose(&follower, 2, b"two");
    assert_ne!(room.leader(), leader);
}

/// Lost without it: a single node refuses its strong keyspaces for a second or two after each start.
#[test]
fn a_group_of_one_serves_at_once() {
    let mut room = Room::of(&[replica("a", 1)]);
    let leader = room.leader();
    room.propose(&leader, 1, b"one");
    assert_eq!(room.answered, [RequestId(1)]);
    assert!(room.now < 10);
}

/// Lost without it: after a node's death its groups stand still until timers end.
#[test]
fn a_successor_stands_as_soon_as_the_leader_is_known_to_be_dead() {
    let mut room = Room::of_three();
    let leader = room.leader();
    room.wait(|room| room.groups.values().all(|group| group.due().is_none()));
    room.groups.remove(&leader);
    room.leaders.clear();
    let (began, others) = (room.now, room.groups.keys().cloned().collect::<Vec<_>>());
    for other in others {
        let node = leader.site.node.clone();
        room.step(&other, Event::Peer { node, is_up: false });
    }
    room.leader();
    assert!(room.now <= began + Options::default().heartbeat_ms);
}

/// Lost without it: clients wait for an election when a node is stopped on purpose.
#[test]
fn leadership_is_handed_over_without_an_election_timeout() {
    let mut room = Room::of_three();
    let leader = room.leader();
    let began = room.now;
    let to = room
        .groups
        .keys()
        .find(|id| **id != leader)
        .unwrap()
        .clone();
    room.step(&leader, Event::Transfer { to: to.clone() });
    assert_eq!((room.leader(), room.now), (to, began));
}

/// Lost without it: an older program skips what it does not know, and its state differs from then on.
#[test]
fn an_entry_of_a_later_program_stops_a_replica() {
    let mut room = Room::of_three();
    let leader = room.leader();
    let other = room
        .groups
        .keys()
        .find(|id| **id != leader)
        .unwrap()
        .clone();
    let status = room.groups[&leader].status();
    let append = Append {
        term: status.term,
        prev: Position {
            term: status.term,
            index: status.last,
        },
        entries: vec![Bytes::from_static(&[99, 0])],
        ..Append::default()
    };
    let (from, message) = (leader, Message::Append(append));
    room.step(&other, Event::Heard { from, message });
    assert_eq!(room.stopped, std::slice::from_ref(&other));
    assert_eq!(room.groups[&other].due(), None);
}

/// Lost without it: a group stands for good after one loss that it should bear. The leader c was to go, wrote the configuration
/// without itself, and fell before anybody had that; then b is lost. The log of c is the longest, so c votes for nobody.
#[test]
fn a_leader_that_removed_itself_and_fell_can_stand_again() {
    let [a, b, c, d] = [("a", 1), ("b", 2), ("c", 3), ("d", 4)].map(|(name, n)| replica(name, n));
    let old = Members::of([a.clone(), b.clone(), c.clone()]);
    let new = Members::of([a.clone(), b, d.clone()]);
    let joint = Members {
        incoming: new.voters.clone(),
        ..old.clone()
    };
    let entry = |content| Entry {
        term: 2,
        time_ms: 1,
        content,
    };
    let contents = [
        Content::Begin,
        Content::Members(joint),
        Content::Members(new),
    ];
    let entries: Vec<Bytes> = contents.map(|content| entry(content).encode()).into();
    let mut room = Room::default();
    for (id, has) in [(&a, 2), (&c, 3), (&d, 2)] {
        let saved = Saved {
            vote: Vote {
                term: 2,
                candidate: c.number,
            },
            base: Base {
                at: Position { term: 1, index: 1 },
                time_ms: 0,
                members: old.clone(),
            },
            entries: entries[..has].to_vec(),
            applied: 1,
        };
        room.open(id, saved);
    }
    room.leader();
    room.wait(|room| room.groups[&a].status().members.voters.contains(&d));
}

/// Lost without it: a group that has lost most of its replicas for good is lost as a whole, though one has everything.
#[test]
fn a_survivor_goes_on_alone_with_all_that_it_has() {
    let [a, b, c] = [("a", 1), ("b", 2), ("c", 3)].map(|(name, n)| replica(name, n));
    let body = Bytes::from_static(b"acknowledged");
    let command = Proposal::Command {
        id: None,
        body: body.clone(),
    };
    let old = Members::of([a, b, c]);
    let joint = Members {
        incoming: Members::of([replica("d", 4), replica("b", 2)]).voters,
        ..old.clone()
    };
    let contents = [
        Content::Begin,
        Content::Proposal(command),
        Content::Members(joint),
    ];
    let entries = contents.map(|content| {
        let (term, time_ms) = (3, 1);
        let entry = Entry {
            term,
            time_ms,
            content,
        };
        entry.encode()
    });
    let saved = Saved {
        vote: Vote {
            term: 5,
            candidate: 2,
        },
        base: Base {
            at: Position { term: 1, index: 1 },
            time_ms: 0,
            members: old,
        },
        entries: entries.into(),
        applied: 1,
    };
    let heir = replica("a", 9);
    let mut room = Room::default();
    room.open(&heir, saved.succeeded_by(heir.clone()).unwrap());
    assert_eq!(room.leader(), heir);
    assert_eq!(room.applied[&heir], [body]);
    assert_eq!(room.groups[&heir].status().members, Members::of([heir]));
}

/// Lost without it: of three one is dead and another leaves, and with it goes the majority that would have let it go.
#[test]
fn nobody_goes_without_whom_there_is_no_majority() {
    let mut room = Room::of_three();
    let leader = room.leader();
    let all: Vec<ReplicaId> = room.groups.keys().cloned().collect();
    let mut others = all.iter().filter(|id| **id != leader);
    let (dead, leaving) = (others.next().unwrap(), others.next().unwrap());
    room.groups.remove(dead);
    let end = room.now + 3_000;
    room.wait(|room| room.now >= end);
    let target = vec![leader.site.clone(), dead.site.clone()];
    room.step(&leader, Event::Target(target));
    let end = room.now + 3_000;
    room.wait(|room| room.now >= end);
    room.propose(&leader, 1, b"one");
    assert_eq!(room.answered, [RequestId(1)], "without {leaving}");
}

/// Lost without it: a member votes that lacks what was acknowledged, and most of those who decide know nothing of it.
#[test]
fn who_lacks_the_log_does_not_vote() {
    let mut room = Room::of_three();
    let leader = room.leader();
    room.propose(&leader, 1, b"one");
    let gone = room.groups.keys().find(|id| **id != leader).unwrap();
    let stay = room.groups.keys().filter(|id| *id != gone);
    let mut target: Vec<Site> = stay.map(|id| id.site.clone()).collect();
    target.push(replica("d", 4).site);
    let before = room.groups[&leader].status().members.voters;
    room.step(&leader, Event::Target(target));
    let end = room.now + 3_000;
    room.wait(|room| room.now >= end);

    let members = room.groups[&leader].status().members;
    assert_eq!(members.voters, before, "the new one does not answer");
    let new = members.learners.first().unwrap().clone();
    room.open(&new, Saved::default());
    // The group sleeps while there is nothing to do.
    room.propose(&leader, 2, b"two");
    room.wait(|room| room.groups[&leader].status().members.voters.contains(&new));
    assert_eq!(room.applied[&new], ["one", "two"].map(Bytes::from));
}

/// Lost without it: a leader without a majority keeps all that it is asked for, until its memory is full.
#[test]
fn what_waits_for_a_majority_is_bounded() {
    let mut room = Room::default();
    room.options.pending_bytes = 1_000;
    let all = [replica("a", 1), replica("b", 2), replica("c", 3)];
    for id in &all {
        room.open(id, Saved::default());
        room.step(id, Event::Found(Members::of(all.iter().cloned())));
    }
    let leader = room.leader();
    room.groups.retain(|id, _| *id == leader);
    for number in 1..=100 {
        room.propose(&leader, number, &[0; 100]);
    }
    let refused = room.refused.iter();
    let busy = refused.filter(|(_, why)| *why == Refusal::Busy).count();
    assert!((85..100).contains(&busy), "{busy} of 100 are refused");
}
