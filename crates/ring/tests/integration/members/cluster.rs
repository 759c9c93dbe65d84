//! Scenario tests of nodes that join, change and leave a cluster.

use crate::members::network::{DETECTION_MS, Faults, Network, STORM, identity, name, settled_ring};
use rkv_ring::cluster::{
    AdminReply, AdminRequest, Body, Cluster, ClusterMessage, Config, Effect, EncodedRing, Event,
    Fault, GossipState, Stored, Target,
};
use rkv_ring::keyspace::{KeyspaceChange, Settings};
use rkv_ring::{
    AdminError, ClusterId, Epoch, Handoff, HandoffChange, Incarnation, Member, Partition, Plan,
    Removed, Ring, RingDigest, Status, WITH_COLLECTIONS,
};

fn join(peer: &str) -> AdminRequest {
    AdminRequest::Join {
        peer: format!("{peer}:7379"),
    }
}

fn leave(node: &str) -> AdminRequest {
    AdminRequest::Leave { node: name(node) }
}

const COMMIT: AdminRequest = AdminRequest::Commit {
    plan: None,
    wall_ms: 0,
};

fn plan(network: &mut Network, node: &str) -> Option<Plan> {
    match network.answer(node, AdminRequest::Plan) {
        Ok(AdminReply::Plan(plan)) => plan.map(|plan| *plan),
        other => panic!("no plan: {other:?}"),
    }
}

/// Returns the members in the ring of `node`, with their states.
fn members(network: &Network, node: &str) -> Vec<(String, Status)> {
    let ring = network.ring(node);
    ring.members
        .iter()
        .map(|(name, m)| (name.to_string(), m.status))
        .collect()
}

fn is_settled(network: &Network, node: &str) -> bool {
    let ring = network.ring(node);
    ring.moves.is_empty() && ring.next.is_empty() && ring.staged.is_empty()
}

/// Returns a settled cluster in which `b` and `c` have joined `a`.
fn three() -> Network {
    let mut network = Network::of_singles(&["a", "b", "c"]);
    for node in ["b", "c"] {
        assert!(network.answer(node, join("a")).is_ok());
    }
    assert!(network.answer("a", COMMIT).is_ok());
    let settled = network.run_until(60_000, |n| {
        ["a", "b", "c"]
            .iter()
            .all(|node| is_settled(n, node) && n.ring(node).members.len() == 3)
    });
    assert!(settled, "{:?}", network.ring("a"));
    network
}

#[test]
fn three_nodes_become_one_cluster() {
    let mut network = Network::of_singles(&["a", "b", "c"]);
    assert_eq!(network.answer("a", COMMIT), Err(AdminError::NothingPlanned));
    assert!(network.answer("b", join("a")).is_ok());
    assert!(network.answer("c", join("a")).is_ok());
    // The joins are only staged, so each node is still a single-node cluster.
    network.run(5_000);
    assert_eq!(network.ring("b").members.len(), 1);
    let joining = Status::Joining;
    let expected = [("a", Status::Valid), ("b", joining), ("c", joining)];
    assert_eq!(
        members(&network, "a"),
        expected.map(|(node, s)| (node.to_owned(), s))
    );

    let plan = plan(&mut network, "a").expect("two joins are staged");
    assert_eq!(plan.changes.len(), 2);
    let commit = AdminRequest::Commit {
        plan: Some(plan.id),
        wall_ms: 0,
    };
    assert!(network.answer("a", commit).is_ok());
    let settled = network.run_until(60_000, |n| {
        ["a", "b", "c"]
            .iter()
            .all(|node| is_settled(n, node) && n.ring(node).copies(&name(node)) == 16)
    });
    assert!(settled, "{:?}", network.ring("a"));
    assert_eq!(network.ring("b").cluster, network.ring("a").cluster);
    assert_eq!(network.nodes[&name("b")].disk.joining, None);
    assert_eq!(network.violations, Vec::<String>::new());

    let epochs = network.ring("a").epoch.0;
    assert!(
        epochs <= network.now / 1_000 + 2,
        "{epochs} epochs in {} ms",
        network.now
    );
}

#[test]
fn epochs_are_delayed_only_to_batch_pending_handoffs() {
    for held in [None, Some(Partition(3))] {
        let mut network = Network::of_singles(&["a", "b", "c"]);
        network.held = held;
        for node in ["b", "c"] {
            assert!(network.answer(node, join("a")).is_ok());
        }
        let staged = network.ring("a").epoch.0;
        let asked = network.now;
        assert!(network.answer("a", COMMIT).is_ok());
        assert!(network.now - asked < 1_000, "a commit is not delayed");
        network.run(900);
        let settled = ["a", "b", "c"]
            .iter()
            .all(|node| is_settled(&network, node));
        let epochs = network.ring("a").epoch.0 - staged;
        match held {
            None => assert!(settled && epochs == 3, "{epochs} epochs"),
            Some(held) => {
                assert_eq!((epochs, network.ring("a").moves.len()), (1, 16));
                network.run(2_000);
                let epochs = network.ring("a").epoch.0 - staged;
                let left: Vec<_> = network.ring("a").moves.keys().copied().collect();
                assert_eq!((epochs, left), (3, vec![held]));
            }
        }
        assert_eq!(network.violations, Vec::<String>::new());
    }
}

#[test]
fn any_node_accepts_admin_requests() {
    let mut network = three();
    assert!(network.answer("c", leave("b")).is_ok());
    // The node that received the request already has the resulting ring.
    assert!(!network.ring("c").staged.is_empty());
    assert!(plan(&mut network, "b").is_some());
    assert!(network.answer("b", AdminRequest::Clear).is_ok());
    assert_eq!(plan(&mut network, "a"), None);
}

#[test]
fn flush_raises_watermark_in_one_epoch_and_never_lowers_it() {
    let mut network = three();
    let flush = |floor| AdminRequest::Flush { keyspace: 0, floor };
    let before = network.ring("c").epoch;
    assert!(network.answer("c", flush(700)).is_ok());
    let ring = network.ring("c");
    assert_eq!(
        (ring.keyspaces.floors().of(0), ring.epoch.0),
        (700, before.0 + 1)
    );
    assert!(network.answer("b", flush(300)).is_ok());
    assert!(network.answer("b", leave("a")).is_ok());
    assert!(network.answer("b", AdminRequest::Clear).is_ok());
    for node in ["a", "b", "c"] {
        let hears = network.run_until(5_000, |n| n.ring(node).keyspaces.floors().of(0) == 700);
        assert!(hears, "{:?}", network.ring(node));
    }
    let nowhere = AdminRequest::Flush {
        keyspace: 9,
        floor: 1,
    };
    let refused = network.answer("a", nowhere);
    let (keyspace, name) = (9, String::new());
    assert_eq!(refused, Err(AdminError::NoSuchKeyspace { keyspace, name }));
}

fn create(name: &str) -> AdminRequest {
    AdminRequest::Keyspace(KeyspaceChange::Create {
        name: name.to_owned(),
        settings: Settings::of(&[("ttl_ms", "9")]),
    })
}

#[test]
fn keyspace_changes_reach_all_nodes() {
    let mut network = three();
    assert!(network.answer("c", create("orders")).is_ok());
    let taken = network.answer("b", create("orders"));
    assert!(matches!(taken, Err(AdminError::KeyspaceExists { .. })));
    let name = String::from("orders");
    let dropped = AdminRequest::Keyspace(KeyspaceChange::Drop { name });
    assert!(network.answer("a", dropped.clone()).is_ok());
    assert!(network.answer("b", dropped).is_err());
    assert!(network.answer("b", create("orders")).is_ok());
    for node in ["a", "b", "c"] {
        let number = |n: &Network| n.ring(node).keyspaces.named("orders").map(|(id, _)| id);
        assert!(network.run_until(5_000, |n| number(n) == Some(2)));
        assert!(network.ring(node).keyspaces.floors().is_dropped(1));
    }
    assert_eq!(network.violations, Vec::<String>::new());
}

#[test]
fn joiner_that_cannot_read_the_ring_is_told_to_upgrade() {
    let mut network = three();
    network.run(2_000);
    let strict = KeyspaceChange::Set {
        name: "default".to_owned(),
        settings: Settings::of(&[("quorum", "strict")]),
    };
    assert!(network.answer("a", AdminRequest::Keyspace(strict)).is_ok());
    network.add_single("d", 16);
    network.joiner_reads = Some(WITH_COLLECTIONS);
    let too_old = AdminError::TooOld { node: name("d") };
    assert_eq!(network.answer("d", join("a")), Err(too_old));
    // The first release cannot decode that error.
    network.joiner_reads = Some(1);
    let error = network.answer("d", join("a")).unwrap_err();
    assert_eq!(error.word(), "not_reachable");
    assert!(
        error
            .message()
            .starts_with("d runs a version that is too old")
    );
}

#[test]
fn keyspace_change_is_rejected_while_a_member_is_too_old() {
    let mut network = three();
    network.old.insert(name("b"));
    network.run(2_000);
    let before = network.ring("a").digest();
    let collections = || {
        AdminRequest::Keyspace(KeyspaceChange::Set {
            name: String::from("default"),
            settings: Settings::of(&[("collections", "true")]),
        })
    };
    for node in ["a", "c"] {
        for change in [create("orders"), collections()] {
            let refused = network.answer(node, change);
            assert_eq!(refused, Err(AdminError::TooOld { node: name("b") }));
        }
    }
    assert_eq!(network.ring("a").digest(), before);
    network.old.clear();
    network.run(2_000);
    assert!(network.answer("c", create("orders")).is_ok());
    assert_eq!(network.ring("c").version(), 2);
    assert!(network.answer("c", collections()).is_ok());
    assert_eq!(network.ring("c").version(), WITH_COLLECTIONS);
}

#[test]
fn handoff_settings_reach_all_nodes_and_survive_claimant_failure() {
    let mut network = three();
    let change = AdminRequest::Handoff;
    assert!(network.ring("b").handoff.is_default());
    assert!(network.answer("c", change(HandoffChange::Pause)).is_ok());
    let limit = HandoffChange::Limit(Some(3));
    assert!(network.answer("b", change(limit)).is_ok());
    let epoch = network.ring("b").epoch;
    assert!(network.answer("b", change(limit)).is_ok());
    assert_eq!(network.ring("b").epoch, epoch, "nothing new, no epoch");
    let held = Handoff {
        paused: true,
        limit: Some(3),
    };
    for node in ["a", "b", "c"] {
        assert!(network.run_until(5_000, |n| n.ring(node).handoff == held));
    }
    let claimant = network.ring("b").claimant.clone();
    assert_eq!(claimant.as_str(), "a");
    network.crash(&name("a"));
    let resumed = network.answer("c", change(HandoffChange::Resume));
    let taken_over = resumed.is_ok()
        || network.run_until(20_000, |n| n.ring("b").claimant != claimant)
            && network.answer("c", change(HandoffChange::Resume)).is_ok();
    assert!(taken_over);
    let resumed = network.ring("c").handoff;
    assert_eq!((resumed.paused, resumed.limit), (false, Some(3)));
}

/// Verifies that rings written by older releases keep their digests.
#[test]
fn default_keyspaces_and_handoff_settings_are_not_encoded() {
    let network = three();
    let mut ring = rkv_ring::Ring::clone(network.ring("a"));
    let has = |bytes: &[u8], field: &[u8]| bytes.windows(field.len()).any(|part| part == field);
    let has_table = |bytes: &[u8]| has(bytes, b"keyspaces");
    assert!(!has_table(&ring.encode()) && !has(&ring.encode(), b"handoff"));
    ring.keyspaces.raise(0, 7);
    let bytes = ring.encode();
    assert!(has_table(&bytes));
    assert_eq!(rkv_ring::Ring::decode(&bytes).unwrap(), ring);
}

#[test]
fn any_member_including_the_claimant_can_leave() {
    for gone in ["a", "b"] {
        let mut network = three();
        assert!(network.answer("c", leave(gone)).is_ok());
        assert!(network.answer("c", COMMIT).is_ok());
        assert_ne!(network.ring("c").claimant, name(gone));
        let left = network.run_until(60_000, |n| n.nodes[&name(gone)].left);
        assert!(left, "{gone}: {:?}", members(&network, "c"));
        network.run(2_000);
        assert_eq!(members(&network, "c").len(), 2);
        // It remains removed after a restart.
        network.start(&name(gone));
        network.nodes.get_mut(&name(gone)).unwrap().left = false;
        network.run(1_000);
        assert!(network.nodes[&name(gone)].left);
        assert_eq!(network.violations, Vec::<String>::new());
    }
}

#[test]
fn failed_exiting_members_are_removed_after_timeout() {
    let mut network = Network::of_cluster(&["a", "b", "c", "d", "e"], 1, Fault::None);
    network.dropped_messages.push("Report(Drained");
    for node in ["e", "d", "c"] {
        assert!(network.answer("a", leave(node)).is_ok());
        assert!(network.answer("a", COMMIT).is_ok());
        let exits = |n: &Network| n.ring("a").members[&name(node)].status == Status::Exiting;
        assert!(network.run_until(60_000, exits), "{:?}", network.ring("a"));
        network.crash(&name(node));
        let is_out = |n: &Network| !n.ring("a").members.contains_key(&name(node));
        assert!(
            !network.run_until(20_000, is_out),
            "removed before the timeout"
        );
        assert!(
            network.run_until(20_000, is_out),
            "{node} is still waited for"
        );
    }
    assert!(network.run_until(1_000, |n| n.ring("b").members.len() == 2));
    let lives = network.ring("a").removed.iter().map(|r| &r.node);
    assert!(
        lives.eq(&["e", "d", "c"].map(name)),
        "they must be recorded as removed"
    );
    // It had not finished its handoff, so it does so now and exits.
    network.dropped_messages.clear();
    network.start(&name("e"));
    assert!(network.run_until(5_000, |n| n.nodes[&name("e")].left));
    assert_eq!(network.violations, Vec::<String>::new());
}

#[test]
fn commit_of_stale_plan_is_rejected() {
    let mut network = three();
    assert!(network.answer("a", leave("b")).is_ok());
    let seen = plan(&mut network, "a").unwrap().id;
    assert!(network.answer("a", AdminRequest::Clear).is_ok());
    assert!(network.answer("a", leave("c")).is_ok());
    let epoch = network.ring("a").epoch;
    let answer = network.answer(
        "a",
        AdminRequest::Commit {
            plan: Some(seen),
            wall_ms: 0,
        },
    );
    assert!(
        matches!(answer, Err(AdminError::PlanChanged { .. })),
        "{answer:?}"
    );
    assert_eq!(network.ring("a").epoch, epoch);
}

#[test]
fn incompatible_joins_are_rejected() {
    let mut network = three();
    network.add_single("d", 32);
    network.add_single("e", 16);
    let refused = |answer: Result<AdminReply, AdminError>| answer.expect_err("it is refused");
    assert_eq!(
        refused(network.answer("e", join("e"))),
        AdminError::SelfJoin
    );
    assert_eq!(
        refused(network.answer("b", join("e"))),
        AdminError::NotSingleNode
    );
    let refusal = refused(network.answer("d", join("c")));
    assert_eq!(
        refusal,
        AdminError::DifferentRingSizes {
            ours: 16,
            theirs: 32
        }
    );
    let refusal = refused(network.answer("e", join("nobody")));
    assert_eq!(
        refusal,
        AdminError::NotReachable {
            node: name("nobody:7379")
        }
    );

    // Another incarnation named b sends a join request to the claimant.
    let mut duplicate = identity("f");
    duplicate.name = name("b");
    let q = network.ring("a").partitions;
    let stored = Stored::found(&duplicate, ClusterId(9), "test", q, 3);
    let mut duplicate = Cluster::new(duplicate, stored, Config::default(), 0);
    let request = join("a");
    let [Effect::Send { message, .. }] =
        &effects_of(&mut duplicate, 0, Event::Admin { id: 1, request })[..]
    else {
        panic!("expected a join request");
    };
    let mut claimant = machine("a");
    let (from, message) = (name("b"), message.clone());
    match &effects_of(&mut claimant, 0, Event::Message { from, message })[..] {
        [Effect::Send { to, message }] => {
            assert_eq!(*to, Target::Address("f:7379".to_owned()));
            let answer = format!("{:?}", message.body);
            assert!(answer.contains("DuplicateName"), "{answer}");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn join_fails_with_reason_of_rejected_connection() {
    let identity = identity("d");
    let q = settled_ring(&["a"], 16).partitions;
    let stored = Stored::found(&identity, ClusterId(9), "test", q, 3);
    let mut joiner = Cluster::new(identity, stored, Config::default(), 0);
    let request = join("a");
    effects_of(&mut joiner, 0, Event::Admin { id: 1, request });
    let away = |address: &str| Event::TurnedAway {
        address: address.to_owned(),
        refusal: AdminError::WrongSecret,
    };
    let of_another = effects_of(&mut joiner, 1, away("b:7379"));
    let answers = |effects: &[Effect]| {
        let mut effects = effects.iter();
        effects.any(|effect| matches!(effect, Effect::Answer { .. }))
    };
    assert!(!answers(&of_another), "{of_another:?}");
    let told = effects_of(&mut joiner, 2, away("a:7379"));
    let result = Err(AdminError::WrongSecret);
    assert!(told.contains(&Effect::Answer { id: 1, result }), "{told:?}");
    let once_more = effects_of(&mut joiner, 3, away("a:7379"));
    assert!(!answers(&once_more), "{once_more:?}");
}

#[test]
fn cleared_joiner_remains_a_single_node_cluster() {
    let mut network = Network::of_singles(&["a", "b"]);
    assert!(network.answer("b", join("a")).is_ok());
    assert!(network.nodes[&name("b")].disk.joining.is_some());
    // The joiner may be down when the join is cleared.
    network.crash(&name("b"));
    assert!(network.answer("a", AdminRequest::Clear).is_ok());
    network.start(&name("b"));
    let forgotten = network.run_until(10_000, |n| n.nodes[&name("b")].disk.joining.is_none());
    assert!(forgotten);
    assert_eq!(members(&network, "b"), [("b".to_owned(), Status::Valid)]);
    assert!(network.answer("b", join("a")).is_ok(), "and may ask again");
}

#[test]
fn joiner_is_not_listed_until_it_has_stored_the_proposal() {
    let mut network = Network::of_singles(&["a", "b"]);
    network.dropped_messages.push("JoinerStored");
    let answer = network.answer("b", join("a"));
    assert_eq!(answer, Err(AdminError::NotReachable { node: name("b") }));
    assert_eq!(network.ring("a").members.len(), 1);

    network.dropped_messages.clear();
    assert!(network.answer("b", join("a")).is_ok());
    network.crash(&name("b"));
    let answer = network.answer("a", COMMIT);
    assert_eq!(answer, Err(AdminError::NotReachable { node: name("b") }));
    assert_eq!(
        network.ring("a").members[&name("b")].status,
        Status::Joining
    );
    network.start(&name("b"));
    assert!(network.answer("a", COMMIT).is_ok());
    network.run(2_000);
    assert_eq!(network.ring("b").members.len(), 2);
}

#[test]
fn undecided_join_survives_restart() {
    let mut network = Network::of_singles(&["a", "b"]);
    network.dropped_messages.push("JoinerStored");
    network.ask("b", join("a"));
    let joining = |n: &Network| n.nodes[&name("b")].disk.joining.clone();
    assert!(network.run_until(2_000, |n| joining(n).is_some()));
    network.crash(&name("b"));
    network.start(&name("b"));
    // It pulls the parent of its stored proposal, which does not list it.
    network.run(1_000);
    assert_eq!(
        joining(&network).map(|joining| joining.listed),
        Some(Epoch(2))
    );
}

#[test]
fn joiner_repeats_a_join_whose_proposal_was_abandoned() {
    for is_restarted in [true, false] {
        let mut network = Network::of_singles(&["a", "b"]);
        network.dropped_messages = vec!["JoinerStored", "JoinAnswer"];
        network.ask("b", join("a"));
        assert!(network.run_until(2_000, |n| n.nodes[&name("b")].disk.joining.is_some()));
        if is_restarted {
            network.crash(&name("b"));
            network.start(&name("b"));
        }
        network.run(30_000);
        assert_eq!(network.ring("a").members.len(), 1);

        // The restart discards any request that is still queued.
        network.crash(&name("a"));
        network.start(&name("a"));
        network.dropped_messages.clear();
        assert!(network.run_until(30_000, |n| n.ring("a").members.len() == 2));
        assert!(network.answer("a", COMMIT).is_ok());
        assert!(network.run_until(5_000, |n| n.ring("b").members.len() == 2));
        assert_eq!(network.violations, Vec::<String>::new());
    }
}

#[test]
fn joiner_that_misses_the_announcement_pulls_the_ring() {
    let mut network = Network::of_singles(&["a", "b"]);
    assert!(network.answer("b", join("a")).is_ok());
    network.dropped_messages.push("Chosen");
    assert!(network.answer("a", COMMIT).is_ok());
    network.crash(&name("b"));
    network.run(3_000);
    network.dropped_messages.clear();
    network.start(&name("b"));
    let is_in = network.run_until(5_000, |n| n.ring("b").members.len() == 2);
    assert!(is_in);
    assert_eq!(network.violations, Vec::<String>::new());
}

#[test]
fn staged_plan_survives_claimant_failure() {
    let mut network = three();
    assert!(network.answer("a", leave("b")).is_ok());
    let seen = plan(&mut network, "a").unwrap().id;
    network.run(1_000);
    network.crash(&name("a"));
    // Send one request before the failure is detected, and another after the takeover.
    let early = network.ask("c", AdminRequest::Clear);
    network.run(4 * DETECTION_MS);
    assert_eq!(network.answers[&early], Err(AdminError::NoMajority));
    assert_eq!(network.ring("c").claimant, name("b"));
    let commit = AdminRequest::Commit {
        plan: Some(seen),
        wall_ms: 0,
    };
    assert!(network.answer("c", commit).is_ok());
    assert_ne!(network.ring("c").members[&name("b")].status, Status::Valid);
    assert_eq!(network.violations, Vec::<String>::new());
}

#[test]
fn concurrent_joins_under_faults_yield_consistent_clusters() {
    const NODES: [&str; 5] = ["a", "b", "c", "d", "e"];
    let mut joined = 0;
    let seeds = rkv_testkit::seeds_by_tier(2, 40);
    let runs = seeds.end - seeds.start;
    for seed in seeds {
        let mut network = Network::new(seed, Fault::None);
        for node in NODES {
            network.add_single(node, 16);
        }
        network.shorten_timeouts();
        network.faults = Faults {
            crash: 0.01,
            ..STORM
        };
        for _ in 0..60 {
            network.run(300);
            network.cut_at_random();
            let [node, other] = [0; 2].map(|_| NODES[network.random(NODES.len())]);
            let request = match network.random(8) {
                0..3 => join(other),
                3..6 => COMMIT,
                6 => leave(other),
                _ => AdminRequest::Clear,
            };
            network.ask(node, request);
        }
        network.heal();
        network.run(60_000);
        assert_eq!(network.violations, Vec::<String>::new(), "seed {seed}");
        for (node, state) in network.nodes.iter().filter(|(_, state)| !state.left) {
            let mine = &state.disk.ring;
            let ring = network.latest(mine.cluster);
            assert_eq!(
                mine.id(),
                ring.id(),
                "seed {seed}: {node} has the last ring"
            );
            joined += usize::from(ring.members.len() > 1);
            // Every voting member has adopted this cluster's ring.
            for (other, member) in ring.members.iter().filter(|(_, m)| m.status.votes()) {
                let there = &network.nodes[other];
                assert_eq!(there.identity.incarnation, member.incarnation);
                assert_eq!(there.disk.ring.id(), ring.id(), "seed {seed}: {other}");
            }
            assert!(
                ring.moves.is_empty() && ring.next.is_empty(),
                "seed {seed}: moves end"
            );
        }
    }
    assert!(joined as u64 > runs, "too few joins succeeded: {joined}");
}

#[test]
fn removed_member_exits_after_restart() {
    let mut network = three();
    network.crash(&name("b"));
    network.run(2 * DETECTION_MS);
    let node = name("b");
    assert!(network.answer("c", AdminRequest::Remove { node }).is_ok());
    assert!(network.answer("c", COMMIT).is_ok());
    assert_eq!(members(&network, "c").len(), 2);
    network.run_until(20_000, |n| is_settled(n, "a") && is_settled(n, "c"));
    network.start(&name("b"));
    let ended = network.run_until(60_000, |n| n.nodes[&name("b")].left);
    assert!(ended, "it learns of its removal");
    assert_eq!(network.violations, [""; 0]);
}

#[test]
fn member_marked_down_becomes_valid_after_restart() {
    let mut network = three();
    let node = name("b");
    let down = AdminRequest::Down { node: node.clone() };
    let refused = network.answer("a", down.clone());
    assert_eq!(refused, Err(AdminError::NodeIsUp { node }));
    network.crash(&name("b"));
    network.run(2 * DETECTION_MS);
    assert!(network.answer("c", down).is_ok());
    let status = |n: &Network| n.ring("a").members[&name("b")].status;
    assert_eq!(status(&network), Status::Down);
    network.start(&name("b"));
    let back = network.run_until(60_000, |n| status(n) == Status::Valid);
    assert!(back && network.violations.is_empty());
}

#[test]
fn survivors_recover_from_lost_majority() {
    let nodes = ["a", "b", "c", "d", "e"];
    let mut network = Network::of_cluster(&nodes, 1, Fault::None);
    let without = vec![name("c"), name("d"), name("e")];
    let recover = |accepted: bool| AdminRequest::Recover {
        without: without.clone(),
        accepted,
        wall_ms: 5,
    };
    network.run(1_000);
    let refused = network.answer("a", recover(true));
    assert_eq!(refused, Err(AdminError::NodeIsUp { node: name("c") }));
    for node in ["c", "d", "e"] {
        network.crash(&name(node));
    }
    network.run(2 * DETECTION_MS);
    let told = network.answer("a", recover(false));
    assert!(matches!(told, Err(AdminError::DataLoss { losses }) if losses.len() == 3));
    assert_eq!(network.ring("a").lineage, 0, "nothing is done");
    let done = network.answer("a", recover(true));
    assert!(done.is_ok(), "{done:?}");
    let followed = network.run_until(20_000, |n| n.ring("b").lineage == n.ring("a").lineage);
    assert!(followed && members(&network, "b").len() == 2);
    let again = network.answer("a", recover(true));
    assert_eq!(again, Err(AdminError::NotMember { node: name("c") }));
    network.start(&name("d"));
    assert!(network.run_until(60_000, |n| n.nodes[&name("d")].left));
    let leave = network.answer("b", leave("b"));
    assert!(leave.is_ok(), "the new lineage chooses rings: {leave:?}");
    assert_eq!(network.violations, [""; 0]);
}

#[test]
fn member_rejoins_with_empty_data_directory() {
    let mut network = three();
    let rows = network.ring("a").rows.clone();
    network.crash(&name("b"));
    network.run(2 * DETECTION_MS);
    network.wipe("b");
    let answer = network.answer("b", join("a"));
    assert!(answer.is_ok(), "{answer:?}");
    assert_ne!(
        network.ring("b").cluster,
        network.ring("a").cluster,
        "not before a commit"
    );
    assert!(network.answer("a", COMMIT).is_ok());
    let same = |n: &Network| n.ring("b").id() == n.ring("a").id();
    assert!(network.run_until(20_000, same));
    let incarnation = network.nodes[&name("b")].identity.incarnation;
    assert_eq!(
        network.ring("a").members[&name("b")].incarnation,
        incarnation
    );
    assert_eq!(network.ring("a").rows, rows);
    assert_eq!(network.violations, [""; 0]);
}

fn machine(node: &str) -> Cluster {
    let stored = Stored::fresh(settled_ring(&["a", "b", "c"], 16));
    Cluster::new(identity(node), stored, Config::default(), 0)
}

fn lone() -> Cluster {
    machine("b")
}

fn message_from(node: &str, boot: u64, body: Body) -> Event {
    let identity = identity(node);
    Event::Message {
        from: identity.name,
        message: ClusterMessage {
            branch: None,
            incarnation: identity.incarnation,
            boot,
            peer: identity.addresses.peer,
            body,
        },
    }
}

fn facts_of(node: &str, boot: u64, epoch: u64) -> Event {
    let ring = settled_ring(&["a", "b", "c"], 16);
    let facts = GossipState {
        incarnation: identity(node).incarnation,
        boot,
        cluster: ring.cluster,
        lineage: ring.lineage,
        epoch: Epoch(epoch),
        digest: RingDigest::default(),
        reads: 1,
        is_asked: false,
    };
    Event::Facts {
        node: name(node),
        facts,
    }
}

fn effects_of(machine: &mut Cluster, now: u64, event: Event) -> Vec<Effect> {
    let mut effects = Vec::new();
    machine.step(now, event, &mut effects);
    effects
}

fn pulls(effects: &[Effect]) -> usize {
    let is_pull = |effect: &&Effect| match effect {
        Effect::Send { message, .. } => matches!(message.body, Body::PullRing { .. }),
        _ => false,
    };
    effects.iter().filter(is_pull).count()
}

fn warnings(effects: &[Effect]) -> usize {
    effects
        .iter()
        .filter(|effect| matches!(effect, Effect::Warn(_)))
        .count()
}

#[test]
fn gossip_triggers_pulls_but_never_changes_the_ring() {
    let mut machine = lone();
    assert_eq!(pulls(&effects_of(&mut machine, 0, facts_of("a", 3, 9))), 1);
    assert_eq!(machine.highest_heard_epoch(), Epoch(9));
    assert_eq!(machine.ring().epoch, Epoch(1));
    // The pull is retried, but not immediately.
    assert_eq!(pulls(&effects_of(&mut machine, 10, Event::Tick)), 0);
    assert_eq!(pulls(&effects_of(&mut machine, 1_000, Event::Tick)), 1);

    let mut machine = lone();
    for event in [facts_of("x", 1, 9), facts_of("b", 1, 9)] {
        assert_eq!(effects_of(&mut machine, 0, event), []);
    }
    // A different digest for the current epoch causes only a warning.
    let effects = effects_of(&mut machine, 0, facts_of("a", 1, 1));
    assert_eq!((warnings(&effects), effects.len()), (1, 1));
}

/// The next ring, with nothing else changed.
fn after(ring: &Ring) -> Ring {
    Ring {
        epoch: Epoch(ring.epoch.0 + 1),
        parent: ring.digest(),
        ..ring.clone()
    }
}

/// Returns the next ring, with `b` force-removed at `at_ms` and its positions given to `a`.
fn without_b(ring: &Ring, at_ms: u64) -> Ring {
    let mut next = after(ring);
    next.members.remove(&name("b"));
    next.removed.push(Removed {
        node: name("b"),
        incarnation: identity("b").incarnation,
        at_ms,
    });
    let places = next.rows.iter_mut().flat_map(|row| row.iter_mut());
    places
        .filter(|node| **node == name("b"))
        .for_each(|node| *node = name("a"));
    next
}

#[test]
fn removed_node_keeps_adopting_rings_for_its_handoff() {
    let mut machine = lone();
    let removed = without_b(machine.ring(), 1);
    let later = after(&removed);
    let mut replaced = after(&later);
    let another = Member {
        incarnation: Incarnation(77),
        ..machine.ring().members[&name("b")].clone()
    };
    replaced.members.insert(name("b"), another);
    let mut hear = |ring: &Ring| {
        let body = Body::RingIs(EncodedRing::of(ring));
        effects_of(&mut machine, 10, message_from("a", 1, body))
    };
    for ring in [removed, later] {
        let effects = hear(&ring);
        let adopted = |effect: &Effect| matches!(effect, Effect::Adopt(it) if **it == ring);
        assert!(effects.iter().any(adopted), "{effects:?}");
        assert!(!effects.contains(&Effect::Left));
    }
    assert!(hear(&replaced).contains(&Effect::Left), "b was replaced");
}

#[test]
fn messages_with_outdated_boot_id_are_rejected() {
    let mut machine = lone();
    effects_of(&mut machine, 0, facts_of("a", 5, 1));
    let effects = effects_of(&mut machine, 1, facts_of("a", 4, 9));
    assert_eq!((warnings(&effects), pulls(&effects)), (1, 0));
    let told = |effects: &[Effect]| {
        let is_told = |effect: &Effect| match effect {
            Effect::Send { message, .. } => matches!(message.body, Body::OldBoot { seen: 5, .. }),
            _ => false,
        };
        effects.iter().any(is_told)
    };
    assert!(told(&effects));
    let ring = machine.ring().clone();
    let pull = Body::PullRing {
        cluster: ring.cluster,
        lineage: 0,
        have: Epoch(0),
    };
    let effects = effects_of(&mut machine, 2, message_from("a", 4, pull.clone()));
    assert!(effects.len() == 1 && told(&effects), "{effects:?}");
    assert_eq!(
        effects_of(&mut machine, 3, message_from("a", 5, pull)).len(),
        1
    );
}

#[test]
fn rolled_back_node_rejoins_with_new_incarnation() {
    let mut network = three();
    let node = &network.nodes[&name("b")];
    let (old, old_boot) = (node.disk.clone(), node.identity.boot);
    for _ in 0..2 {
        network.crash(&name("b"));
        network.start(&name("b"));
        network.run(2 * DETECTION_MS);
    }
    network.crash(&name("b"));
    let node = network.nodes.get_mut(&name("b")).unwrap();
    node.disk = old;
    node.identity.boot = old_boot;
    network.start(&name("b"));
    let (rows, incarnation) = (network.ring("a").rows.clone(), identity("b").incarnation);
    let is_back = |n: &Network| {
        let now = n.nodes[&name("b")].identity.incarnation;
        let listed = |at: &str| n.ring(at).members[&name("b")].incarnation;
        now != incarnation && ["a", "b", "c"].into_iter().all(|at| listed(at) == now)
    };
    assert!(network.run_until(20_000, is_back));
    let node = &network.nodes[&name("b")];
    assert!(node.warnings.iter().any(|w| w.contains("put back")));
    assert_eq!(network.ring("a").rows, rows);
    assert!(network.ring("a").staged.is_empty());
    let id = network.ring("a").id();
    let leaves = network.answer("b", leave("c"));
    assert!(leaves.is_ok(), "it accepts requests again: {leaves:?}");
    assert!(network.run_until(5_000, |n| n.ring("b").id().supersedes(&id)));
    assert_eq!(network.violations, [""; 0]);
}

#[test]
fn node_rolled_back_to_before_its_join_stops() {
    let mut network = Network::of_singles(&["a", "b"]);
    let before = network.nodes[&name("b")].disk.clone();
    let boot = network.nodes[&name("b")].identity.boot;
    assert!(network.answer("b", join("a")).is_ok());
    assert!(network.answer("a", COMMIT).is_ok());
    assert!(network.run_until(20_000, |n| n.ring("b").members.len() == 2));
    for _ in 0..2 {
        network.crash(&name("b"));
        network.start(&name("b"));
        network.run(2 * DETECTION_MS);
    }
    network.crash(&name("b"));
    let node = network.nodes.get_mut(&name("b")).unwrap();
    node.disk = before;
    node.identity.boot = boot;
    network.start(&name("b"));
    assert!(network.run_until(20_000, |n| n.nodes[&name("b")].left));
}

#[test]
fn acceptor_persists_before_replying() {
    let mut machine = lone();
    let ring = settled_ring(&["a", "b", "c"], 16);
    let decree = rkv_ring::Decree::after(&ring);
    let ballot = rkv_ring::Ballot {
        round: 4,
        proposer: name("c"),
    };
    let prepare = Body::Prepare {
        decree,
        ballot: ballot.clone(),
    };
    let effects = effects_of(&mut machine, 0, message_from("c", 1, prepare.clone()));
    match effects.as_slice() {
        [Effect::Persist(stored), Effect::Send { message, .. }] => {
            assert_eq!(stored.acceptor.promised, Some(ballot.clone()));
            assert!(matches!(message.body, Body::Promise { .. }));
            // The promise survives a restart.
            let mut again = Cluster::new(identity("b"), stored.clone(), Config::default(), 0);
            let lower = Body::Prepare {
                decree,
                ballot: rkv_ring::Ballot {
                    round: 3,
                    proposer: name("a"),
                },
            };
            let effects = effects_of(&mut again, 0, message_from("a", 1, lower));
            let [Effect::Send { message, .. }] = effects.as_slice() else {
                panic!("{effects:?}");
            };
            assert!(matches!(message.body, Body::Nack { .. }));
        }
        other => panic!("{other:?}"),
    }
    let mut next = ring.clone();
    next.epoch = Epoch(2);
    next.parent = ring.digest();
    let accept = Body::Accept {
        decree,
        ballot,
        ring: EncodedRing::of(&next),
    };
    let effects = effects_of(&mut lone(), 0, message_from("c", 1, accept));
    match effects.as_slice() {
        [Effect::Persist(stored), Effect::Send { message, .. }] => {
            let accepted = stored.acceptor.accepted.as_ref().unwrap();
            assert_eq!(*accepted.ring, next);
            assert!(matches!(message.body, Body::Accepted { .. }));
        }
        other => panic!("{other:?}"),
    }
    // Ballots in another member's name, and ballots from non-members, are ignored.
    assert_eq!(
        effects_of(&mut lone(), 0, message_from("a", 1, prepare.clone())),
        []
    );
    assert_eq!(
        effects_of(&mut lone(), 0, message_from("x", 1, prepare)),
        []
    );
}

#[test]
fn proposer_backs_off_after_higher_ballot() {
    let mut claimant = machine("a");
    let ring = claimant.ring().clone();
    let prepare = Body::Prepare {
        decree: rkv_ring::Decree::after(&ring),
        ballot: rkv_ring::Ballot {
            round: 7,
            proposer: name("b"),
        },
    };
    effects_of(&mut claimant, 0, message_from("b", 1, prepare));
    let request = leave("c");
    let effects = effects_of(&mut claimant, 10, Event::Admin { id: 1, request });
    assert_eq!(effects, [], "it backs off");
    assert_eq!(effects_of(&mut claimant, DETECTION_MS - 1, Event::Tick), []);
    let effects = effects_of(&mut claimant, DETECTION_MS, Event::Tick);
    let rounds: Vec<u64> = effects
        .iter()
        .filter_map(|effect| match effect {
            Effect::Send { message, .. } => match &message.body {
                Body::Prepare { ballot, .. } => Some(ballot.round),
                other => panic!("{other:?}"),
            },
            _ => None,
        })
        .collect();
    assert_eq!(rounds, [8, 8]);
}
