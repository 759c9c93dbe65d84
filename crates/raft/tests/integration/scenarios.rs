//! Scripted scenarios in which messages and writes complete instantly.

use bytes::Bytes;
use rkv_raft::{
    Append, Content, Effect, Entry, Event, Group, Members, Message, Options, PersistentState,
    Position, Proposal, Rejection, ReplicaId, RequestId, SnapshotMeta, StepDown, StoreAddress,
    Vote,
};

use crate::cluster::{Cluster, Ideal, id, replica};

#[test]
fn elected_leader_replicates_proposals_to_all() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    cluster.propose(&leader, 1, b"one");
    cluster.propose(&leader, 2, b"two");
    assert_eq!(cluster.completed, [RequestId(1), RequestId(2)]);
    cluster.wait(|cluster| {
        cluster.applied.len() == 3 && cluster.applied.values().all(|a| a.len() == 2)
    });
    for applied in cluster.applied.values() {
        assert_eq!(
            applied,
            &[Bytes::from_static(b"one"), Bytes::from_static(b"two")]
        );
    }
}

#[test]
fn follower_redirects_to_the_leader() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    let other = cluster.follower_of(&leader);
    cluster.propose(&other, 1, b"one");
    let leader = Some(leader);
    assert_eq!(
        cluster.refused,
        [(RequestId(1), Rejection::NotLeader { leader })]
    );
}

#[test]
fn read_waits_for_a_majority() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    let first = cluster.read(&leader);
    assert_eq!(cluster.completed, [first]);
    cluster.groups.retain(|id, _| *id == leader);
    let second = cluster.read(&leader);
    assert_eq!(cluster.completed, [first]);
    cluster.wait(|cluster| !cluster.refused.is_empty());
    let why = Rejection::NotLeader { leader: None };
    assert_eq!(cluster.refused, [(second, why)]);
}

#[test]
fn leader_reports_once_why_it_stepped_down() {
    let mut cluster = Cluster::of_three();
    let first = cluster.leader();
    let second = cluster.groups.keys().find(|id| **id != first);
    let second = second.unwrap().clone();
    let reason = |cluster: &mut Cluster, id| cluster.groups.get_mut(id).unwrap().take_step_down();
    cluster.step(&first, Event::Transfer { to: second.clone() });
    cluster.wait(|cluster| cluster.leaders.last() == Some(&second));
    assert_eq!(reason(&mut cluster, &first), Some(StepDown::Transferred));
    assert_eq!(reason(&mut cluster, &first), None);

    cluster.groups.retain(|id, _| *id == second);
    cluster.propose(&second, 1, b"one");
    cluster.wait(|cluster| !cluster.refused.is_empty());
    assert_eq!(reason(&mut cluster, &second), Some(StepDown::NoQuorum));
}

#[test]
fn idle_group_quiesces_and_wakes_on_a_request() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    cluster.wait(|cluster| cluster.groups.values().all(|group| group.due().is_none()));
    let follower = cluster.follower_of(&leader);
    cluster.propose(&leader, 1, b"one");
    assert_eq!(cluster.completed, [RequestId(1)]);
    cluster.wait(|cluster| cluster.groups.values().all(|group| group.due().is_none()));
    cluster.groups.remove(&leader);
    cluster.leaders.clear();
    cluster.propose(&follower, 2, b"two");
    assert_ne!(cluster.leader(), leader);
}

#[test]
fn single_voter_serves_without_an_election_timeout() {
    let mut cluster = Cluster::of(&[replica("a", 1)]);
    let leader = cluster.leader();
    cluster.propose(&leader, 1, b"one");
    assert_eq!(cluster.completed, [RequestId(1)]);
    assert!(cluster.now < 10);
}

#[test]
fn known_leader_failure_triggers_an_immediate_election() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    cluster.wait(|cluster| cluster.groups.values().all(|group| group.due().is_none()));
    cluster.groups.remove(&leader);
    cluster.leaders.clear();
    let (began, others) = (
        cluster.now,
        cluster.groups.keys().cloned().collect::<Vec<_>>(),
    );
    for other in others {
        let node = leader.site.node.clone();
        cluster.step(&other, Event::Peer { node, is_up: false });
    }
    cluster.leader();
    assert!(cluster.now <= began + Options::default().heartbeat_ms);
}

#[test]
fn leadership_transfer_needs_no_election_timeout() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    let began = cluster.now;
    let to = cluster.follower_of(&leader);
    cluster.step(&leader, Event::Transfer { to: to.clone() });
    assert_eq!((cluster.leader(), cluster.now), (to, began));
}

#[test]
fn entry_of_a_newer_release_stops_the_replica() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    let other = cluster.follower_of(&leader);
    let status = cluster.groups[&leader].status();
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
    cluster.step(&other, Event::Heard { from, message });
    assert_eq!(cluster.stopped, std::slice::from_ref(&other));
    assert_eq!(cluster.groups[&other].due(), None);
}

/// Leader c appended the configuration that removes it and crashed before replicating it. Then b is
/// lost. Because c has the longest log it votes for no other replica, so it must be able to
/// campaign itself.
#[test]
fn leader_with_uncommitted_self_removal_can_campaign() {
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
    let mut cluster = Cluster::of(&[]);
    for (id, has) in [(&a, 2), (&c, 3), (&d, 2)] {
        let saved = PersistentState {
            vote: Vote {
                term: 2,
                candidate: c.number,
            },
            base: SnapshotMeta {
                at: Position { term: 1, index: 1 },
                time_ms: 0,
                members: old.clone(),
                forks: Vec::new(),
            },
            entries: entries[..has].to_vec(),
            applied: 1,
        };
        cluster.open(id, saved);
    }
    cluster.leader();
    cluster.wait(|cluster| cluster.groups[&a].status().members.voters.contains(&d));
}

#[test]
fn forced_recovery_keeps_the_survivors_whole_log() {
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
    let saved = PersistentState {
        vote: Vote {
            term: 5,
            candidate: 2,
        },
        base: SnapshotMeta {
            at: Position { term: 1, index: 1 },
            time_ms: 0,
            members: old,
            forks: Vec::new(),
        },
        entries: entries.into(),
        applied: 1,
    };
    let survivor = replica("a", 9);
    let mut cluster = Cluster::of(&[]);
    cluster.open(&survivor, saved.succeeded_by(survivor.clone()).unwrap());
    assert_eq!(cluster.leader(), survivor);
    assert_eq!(cluster.applied[&survivor], [body]);
    assert_eq!(
        cluster.groups[&survivor].status().members,
        Members::of([survivor])
    );
}

/// With one of three voters dead, removing a live one would leave no majority.
#[test]
fn voter_needed_for_a_majority_is_not_removed() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    let all: Vec<ReplicaId> = cluster.groups.keys().cloned().collect();
    let mut others = all.iter().filter(|id| **id != leader);
    let (dead, leaving) = (others.next().unwrap(), others.next().unwrap());
    cluster.groups.remove(dead);
    let end = cluster.now + 3_000;
    cluster.wait(|cluster| cluster.now >= end);
    let target = vec![leader.site.clone(), dead.site.clone()];
    cluster.step(&leader, Event::Target(target));
    let end = cluster.now + 3_000;
    cluster.wait(|cluster| cluster.now >= end);
    cluster.propose(&leader, 1, b"one");
    assert_eq!(cluster.completed, [RequestId(1)], "without {leaving}");
}

#[test]
fn new_group_promotes_its_learners_together_without_waiting_for_a_heartbeat() {
    let mut cluster = Cluster::of(&[replica("a", 1)]);
    let leader = cluster.leader();
    cluster.propose(&leader, 1, b"one");
    let target = [leader.clone(), replica("b", 2), replica("c", 3)].map(|id| id.site);
    cluster.step(&leader, Event::Target(target.into()));
    let learners = cluster.groups[&leader].status().members.learners;
    for learner in &learners {
        cluster.open(learner, PersistentState::default());
    }
    cluster.wait(|cluster| {
        let group = &cluster.groups[&leader];
        assert_ne!(group.status().members.voters.len(), 2);
        learners.iter().all(|id| group.has_caught_up(id))
    });
    assert_eq!(cluster.groups[&leader].status().members.voters.len(), 3);
}

#[test]
fn learner_is_promoted_only_after_catching_up() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    cluster.propose(&leader, 1, b"one");
    let gone = cluster.groups.keys().find(|id| **id != leader).unwrap();
    let stay = cluster.groups.keys().filter(|id| *id != gone);
    let mut target: Vec<StoreAddress> = stay.map(|id| id.site.clone()).collect();
    target.push(replica("d", 4).site);
    let before = cluster.groups[&leader].status().members.voters;
    cluster.step(&leader, Event::Target(target));
    let end = cluster.now + 3_000;
    cluster.wait(|cluster| cluster.now >= end);

    let members = cluster.groups[&leader].status().members;
    assert_eq!(
        members.voters, before,
        "the unresponsive learner is not promoted"
    );
    let new = members.learners.first().unwrap().clone();
    cluster.open(&new, PersistentState::default());
    // Wake the quiesced group.
    cluster.propose(&leader, 2, b"two");
    cluster.wait(|cluster| {
        cluster.groups[&leader]
            .status()
            .members
            .voters
            .contains(&new)
    });
    assert_eq!(cluster.applied[&new], ["one", "two"].map(Bytes::from));
}

#[test]
fn uncommitted_proposals_are_bounded() {
    let mut cluster = Cluster::of(&[]);
    cluster.options.pending_bytes = 1_000;
    let all = [replica("a", 1), replica("b", 2), replica("c", 3)];
    for id in &all {
        cluster.open(id, PersistentState::default());
        cluster.step(id, Event::Found(Members::of(all.iter().cloned())));
    }
    let leader = cluster.leader();
    cluster.groups.retain(|id, _| *id == leader);
    for number in 1..=100 {
        cluster.propose(&leader, number, &[0; 100]);
    }
    let refused = cluster.refused.iter();
    let busy = refused.filter(|(_, why)| *why == Rejection::Busy).count();
    assert!((85..100).contains(&busy), "{busy} of 100 were rejected");
}

#[test]
fn log_limit_overrides_retention_for_an_absent_member() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    let absent = cluster.groups.keys().find(|id| **id != leader).cloned();
    cluster.groups.remove(&absent.unwrap());
    let mut log_bytes_with = |limit| {
        let group = cluster.groups.get_mut(&leader).unwrap();
        group.set_log_limit(limit);
        for number in 1..=100 {
            cluster.propose(&leader, number, &[0; 1_000]);
            let index = cluster.applied_index[&leader];
            cluster.step(&leader, Event::Synced { index });
        }
        cluster.groups[&leader].log_bytes()
    };
    assert!(log_bytes_with(usize::MAX) > 100_000);
    assert!(log_bytes_with(10_000) <= 10_000);
    assert_eq!(cluster.completed.len(), 200);
}

#[test]
fn election_timeouts_stay_within_the_configured_range() {
    let options = Options {
        election_ms: 700,
        max_election_ms: Some(800),
        ..Options::default()
    };
    for seed in 0..50 {
        let saved = PersistentState::default();
        let mut group = Group::open(replica("a", 1), saved, seed, 0, Options::default()).unwrap();
        group.set_options(0, options.clone());
        assert!((700..800).contains(&group.due().unwrap()));
    }
}

#[test]
fn batch_size_limits_the_entries_per_message() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    let group = cluster.groups.get_mut(&leader).unwrap();
    let options = Options {
        message_entries: 2,
        ..Options::default()
    };
    group.set_options(cluster.now, options);
    for number in 0..5 {
        let (request, body) = (RequestId(number), Bytes::new());
        let proposal = Proposal::Command { id: None, body };
        group.take(cluster.now, Event::Propose { request, proposal });
    }
    let mut effects = Vec::new();
    group.settle(cluster.now, &mut effects);
    let sizes = effects.iter().filter_map(|effect| match effect {
        Effect::Send {
            message: Message::Append(append),
            ..
        } => Some(append.entries.len()),
        _ => None,
    });
    assert_eq!(Vec::from_iter(sizes), [2, 2, 1, 2, 2, 1]);
}

#[test]
fn unconfigured_replica_cannot_be_made_to_campaign() {
    let (mut cluster, id) = (Cluster::of(&[]), replica("a", 1));
    cluster.open(&id, PersistentState::default());
    cluster.step(&id, Event::Campaign);
    cluster.wait(|cluster| cluster.now > 10_000);
    assert_eq!(
        (cluster.leaders.len(), cluster.groups[&id].status().term),
        (0, 0)
    );
}

#[test]
fn stall_factor_delays_elections_only_until_the_leader_is_known_to_be_down() {
    let options = Options {
        stall_factor: 30,
        ..Options::default()
    };
    for is_down in [false, true] {
        let mut cluster: Cluster = Cluster::over(Default::default(), options.clone(), 2_500);
        let leader = cluster.leader();
        cluster.groups.remove(&leader);
        cluster.run_for(25_000);
        assert_eq!(cluster.leader(), leader);
        for follower in Vec::from_iter(cluster.groups.keys().cloned()) {
            let (node, is_up) = (leader.site.node.clone(), !is_down);
            cluster.step(&follower, Event::Peer { node, is_up });
        }
        cluster.run_for(if is_down { 500 } else { 10_000 });
        assert_ne!(cluster.leader(), leader);
    }
}

#[test]
fn follower_declines_entries_only_while_the_group_commits_without_it() {
    let mut cluster = Cluster::of_three();
    let leader = cluster.leader();
    let full = cluster.follower_of(&leader);
    cluster
        .groups
        .get_mut(&full)
        .unwrap()
        .set_accepts_entries(false);
    cluster.propose(&leader, 1, &[0; 1_000]);
    cluster.run_for(5_000);
    assert!(cluster.completed.len() == 1 && cluster.groups[&full].log_bytes() < 1_000);
    cluster.groups.retain(|id, _| *id == leader || *id == full);
    cluster.propose(&leader, 2, b"");
    cluster.run_for(1_500);
    assert_eq!(cluster.completed.len(), 2);
}

#[test]
fn leader_without_its_state_yields_to_a_voter_that_retains_the_missing_entries() {
    let options = Options {
        keep_bytes: 256,
        ..Options::default()
    };
    let mut cluster = Cluster::over(Ideal, options, 1_000);
    let intact = cluster.groups.remove(&id(2)).unwrap();
    for number in 0..20 {
        cluster.propose(&id(0), number, &[0; 100]);
    }
    let index = cluster.applied_index[&id(0)];
    cluster.step(&id(0), Event::Synced { index });
    assert_eq!(cluster.group(0).first_retained(), index + 1);

    let now = cluster.now;
    cluster.group(0).lose_state(now);
    cluster.group(1).lose_state(now);
    cluster.groups.insert(id(2), intact);
    cluster.wait(|cluster| !cluster.groups.values().any(Group::has_lost_state));
    assert!(cluster.now < now + 15_000, "it took several elections");
    assert_eq!(cluster.leaders.last(), Some(&id(2)));
    assert!(cluster.applied.values().all(|applied| applied.len() == 20));
}
