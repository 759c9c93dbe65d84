use rkv_messages::groups::GroupReply;
use rkv_raft::StoreId;
use rkv_resp::Protocol;
use rkv_ring::ClusterId;
use rkv_ring::slot::SLOTS;

use super::*;
use crate::event::tests::view_of;
use crate::request::Request;

fn view() -> View {
    let group = GroupId {
        cluster: ClusterId(1),
        number: 1,
        generation: 1,
    };
    view_of(&[(0, SLOTS, group)])
}

/// Returns a coordinator that believes b is the leader and has an INCR with a 5 s deadline.
fn asked() -> Coordinator {
    let mut coordinator = Coordinator::new("a".into(), 1, Fault::None);
    coordinator
        .leaders
        .insert(view().groups[0].group, "b".into());
    let request = Request {
        protocol: Protocol::Resp2,
        commands: vec![vec!["INCR".into(), "a".into()]],
        waits_ms: None,
    };
    ask(&mut coordinator, 1, request, 5_000);
    coordinator
}

fn ask(coordinator: &mut Coordinator, number: u64, request: Request, until_ms: u64) {
    coordinator.submit(PendingRequest {
        request_id: RequestId(number),
        keyspace: "strong".to_owned(),
        request: request.into(),
        until_ms,
    });
}

#[test]
fn rejected_batch_is_retried_as_individual_requests() {
    let mut coordinator = asked();
    settle(&mut coordinator, 0);
    for number in [2, 3] {
        let request = Request {
            protocol: Protocol::Resp2,
            commands: vec![vec!["INCR".into(), "a".into()]],
            waits_ms: None,
        };
        ask(&mut coordinator, number, request, 5_000);
    }
    assert_eq!(
        settle(&mut coordinator, 1).len(),
        1,
        "the requests are batched"
    );
    let from = "b".into();
    let text = "ERR too much".to_owned();
    let refused = GroupReply::Refused { text };
    coordinator.answered(2, &from, ((1, 2), 1), refused, Bytes::new());
    assert_eq!(
        settle(&mut coordinator, 2).len(),
        2,
        "each is retried individually"
    );
    for number in [3, 4] {
        let asked = ((1, number), 1);
        coordinator.answered(3, &from, asked, GroupReply::Done, Bytes::new());
    }
    let answered = settle(&mut coordinator, 3).into_iter();
    let answered = answered.filter_map(|effect| match effect {
        Effect::Answer { ask, result } => Some((ask, result)),
        _ => None,
    });
    let expected = [2, 3].map(|number| (RequestId(number), Ok(Bytes::new())));
    assert!(answered.eq(expected));
}

fn settle(coordinator: &mut Coordinator, now: u64) -> Vec<Effect> {
    let me = StoreAddress {
        node: "a".into(),
        store: StoreId(1),
    };
    let (view, mut out, mut effects) = (view(), Outbox::default(), Vec::new());
    coordinator.settle(now, Some(&view), &me, &mut out, &mut effects);
    out.post(&me.node, Some(&view), &mut effects, &mut Default::default());
    effects
}

#[test]
fn unanswered_batch_that_a_split_divides_is_not_sent_again() {
    let mut coordinator = asked();
    let request = Request {
        protocol: Protocol::Resp2,
        commands: vec![vec!["INCR".into(), "b".into()]],
        waits_ms: None,
    };
    ask(&mut coordinator, 2, request, 5_000);
    assert_eq!(settle(&mut coordinator, 0).len(), 1, "they are batched");
    let lower = view().groups[0].group;
    let upper = GroupId { number: 2, ..lower };
    let split = view_of(&[(0, SLOTS / 2, lower), (SLOTS / 2, SLOTS, upper)]);
    let me = StoreAddress {
        node: "a".into(),
        store: StoreId(1),
    };
    let (mut out, mut effects) = (Outbox::default(), Vec::new());
    coordinator.settle(
        ATTEMPT_TIMEOUT_MS,
        Some(&split),
        &me,
        &mut out,
        &mut effects,
    );
    let is_unknown = |effect: &&Effect| {
        matches!(
            effect,
            Effect::Answer {
                result: Err(Failure::Unknown),
                ..
            }
        )
    };
    assert_eq!(effects.iter().filter(is_unknown).count(), 2);
}

#[test]
fn retry_skips_the_node_that_did_not_reply() {
    let mut coordinator = asked();
    let effects = [0, ATTEMPT_TIMEOUT_MS].map(|now| settle(&mut coordinator, now));
    let to = |effect| match effect {
        Effect::Send { to, .. } => Some(to),
        _ => None,
    };
    let asked: Vec<NodeName> = effects.into_iter().flatten().filter_map(to).collect();
    assert_eq!(asked, ["b".into(), "c".into()]);
}

#[test]
fn departed_leader_is_not_contacted() {
    let mut coordinator = asked();
    let group = view().groups[0].group;
    coordinator.leaders.insert(group, "gone".into());
    let effects = settle(&mut coordinator, 0);
    let is_asked =
        |effect: &Effect| matches!(effect, Effect::Send { to, .. } if to.as_str() == "gone");
    assert!(!effects.iter().any(is_asked));
}

#[test]
fn script_is_retried_after_one_leader_failure_but_not_two() {
    let mut coordinator = asked();
    settle(&mut coordinator, 0);
    let request = Request {
        protocol: Protocol::Resp2,
        commands: vec![
            ["EVAL", "return redis.call('incr', 'a')", "0"]
                .map(Bytes::from)
                .into(),
        ],
        waits_ms: None,
    };
    ask(&mut coordinator, 2, request, 5_000);
    let asked = |effects: Vec<Effect>| {
        let to = effects.into_iter().find_map(|effect| match effect {
            Effect::Send { to, .. } => Some(to),
            _ => None,
        });
        to.expect("a request is sent")
    };
    let first = asked(settle(&mut coordinator, 1));
    coordinator.is_down(2, &first);
    let second = asked(settle(&mut coordinator, 2));
    assert_ne!(first, second);
    coordinator.is_down(3, &second);
    let results = settle(&mut coordinator, 3).into_iter();
    let results = results.filter_map(|effect| match effect {
        Effect::Answer { ask, result } => Some((ask, result)),
        _ => None,
    });
    assert!(results.eq([(RequestId(2), Err(Failure::Unknown))]));
}

#[test]
fn outcome_is_unknown_if_any_attempt_may_be_logged() {
    let mut coordinator = asked();
    settle(&mut coordinator, 0);
    settle(&mut coordinator, ATTEMPT_TIMEOUT_MS);
    for _ in 0..2 {
        let answer = GroupReply::NotLeader { leader: None };
        let first = ((1, 1), 1);
        coordinator.answered(ATTEMPT_TIMEOUT_MS, &"b".into(), first, answer, Bytes::new());
    }
    let effects = settle(&mut coordinator, 5_000);
    let is_unknown = |effect: &Effect| {
        matches!(
            effect,
            Effect::Answer {
                result: Err(Failure::Unknown),
                ..
            }
        )
    };
    assert!(effects.iter().any(is_unknown));
}

#[test]
fn rejection_does_not_settle_an_attempt_at_another_node() {
    let mut coordinator = asked();
    settle(&mut coordinator, 0);
    settle(&mut coordinator, ATTEMPT_TIMEOUT_MS);
    let text = "OOM".to_owned();
    let (refused, second) = (GroupReply::Refused { text }, ((1, 1), 2));
    coordinator.answered(
        ATTEMPT_TIMEOUT_MS,
        &"c".into(),
        second,
        refused,
        Bytes::new(),
    );
    let effects = settle(&mut coordinator, ATTEMPT_TIMEOUT_MS);
    let [Effect::Answer { result, .. }] = &effects[..] else {
        panic!("one reply is expected");
    };
    assert_eq!(*result, Err(Failure::Unknown));
}

#[test]
fn batch_rejected_after_an_unanswered_attempt_is_retried_whole_once() {
    let text = "ERR the request was ended after 250 ms".to_owned();
    let refused = GroupReply::Refused { text };
    for (last_reply, expected) in [
        (GroupReply::Done, Ok(Bytes::new())),
        (refused.clone(), Err(Failure::Unknown)),
    ] {
        let (mut coordinator, now) = (asked(), ATTEMPT_TIMEOUT_MS);
        let leader = NodeName::from("c");
        ask(&mut coordinator, 2, increment(2), 5_000);
        settle(&mut coordinator, 0);
        settle(&mut coordinator, now);
        let batch = coordinator.open[&1].body.clone();
        assert!(Request::is_batch(&batch));

        coordinator.answered(now, &leader, ((1, 1), 2), refused.clone(), Bytes::new());
        let sent = attempts(&mut coordinator, now, &view());
        assert_eq!(sent, [(leader.clone(), 1, 3)]);
        let retry = coordinator.open[&1].body.clone();
        assert!(!Request::is_batch(&retry));
        assert_eq!(Request::decode(retry), Request::decode(batch));

        coordinator.answered(now, &leader, ((1, 1), 3), last_reply, Bytes::new());
        let results = settle(&mut coordinator, now).into_iter();
        let results = results.filter_map(|effect| match effect {
            Effect::Answer { result, .. } => Some(result),
            _ => None,
        });
        assert_eq!(Vec::from_iter(results), vec![expected; 2]);
    }
}

#[test]
fn blocked_request_ignores_replies_to_earlier_attempts() {
    let mut coordinator = asked();
    let request = Request {
        protocol: Protocol::Resp2,
        commands: vec![["BLPOP", "a", "1"].map(Bytes::from).into()],
        waits_ms: Some(1_000),
    };
    ask(&mut coordinator, 2, request, 6_000);
    settle(&mut coordinator, 0);
    settle(&mut coordinator, ATTEMPT_TIMEOUT_MS);
    let mut hears = |attempt| {
        let asked = ((1, 2), attempt);
        let from = "b".into();
        coordinator.answered(
            ATTEMPT_TIMEOUT_MS,
            &from,
            asked,
            GroupReply::Done,
            Bytes::new(),
        );
        let effects = settle(&mut coordinator, ATTEMPT_TIMEOUT_MS);
        let is_over = |effect: &Effect| {
            matches!(
                effect,
                Effect::Answer {
                    ask: RequestId(2),
                    ..
                }
            )
        };
        effects.iter().any(is_over)
    };
    assert!(!hears(1));
    assert!(hears(2));
}

#[test]
fn requests_are_batched_by_shard() {
    let mut coordinator = Coordinator::new("a".into(), 1, Fault::None);
    let lower = view().groups[0].group;
    let upper = GroupId { number: 2, ..lower };
    let split = view_of(&[(0, SLOTS / 2, lower), (SLOTS / 2, SLOTS, upper)]);
    // The keys b and c are in the lower shard.
    for (number, command) in (0..).zip(["get a", "get b", "dbsize", "get c", "mget a b", "get d"]) {
        let request = Request::single(command.split(' ').map(Bytes::from).collect());
        ask(&mut coordinator, number, request, 5_000);
    }
    coordinator.start_new_requests(0, Some(&split));
    let ids = |open: &OpenRequest| Vec::from_iter(open.batch.iter().map(|it| it.request_id.0));
    assert_eq!(
        Vec::from_iter(coordinator.open.values().map(ids)),
        [vec![0, 5], vec![1, 3], vec![], vec![]]
    );
}

#[test]
fn write_that_every_node_rejects_fails_with_a_known_outcome() {
    for round_trip_ms in 1..60 {
        let (mut coordinator, mut now) = (asked(), 0);
        let result = loop {
            if let Some(Effect::Answer { result, .. }) = settle(&mut coordinator, now).pop() {
                break result;
            }
            let open = &coordinator.open[&1];
            if let Some(node) = open
                .at
                .clone()
                .filter(|_| now + round_trip_ms < open.until_ms)
            {
                let (attempt, reply) = (open.tries as u64, GroupReply::NotLeader { leader: None });
                coordinator.answered(
                    now + round_trip_ms,
                    &node,
                    ((1, 1), attempt),
                    reply,
                    Bytes::new(),
                );
            }
            now = coordinator.due().unwrap();
        };
        assert_eq!(result, Err(Failure::NoLeader), "{round_trip_ms} ms");
    }
}

/// Returns the attempts that are due, each with its target and the ID for its reply.
fn attempts(coordinator: &mut Coordinator, now: u64, view: &View) -> Vec<(NodeName, u64, u64)> {
    let me = StoreAddress {
        node: "a".into(),
        store: StoreId(1),
    };
    let mut out = Outbox::default();
    coordinator.settle(now, Some(view), &me, &mut out, &mut Vec::new());
    let sent = out.take_remote(&"other".into(), |_, _| true).into_iter();
    Vec::from_iter(sent.filter_map(|(to, message, _)| match message {
        GroupMessage::Ask { id, attempt, .. } => Some((to, id.number, attempt)),
        _ => None,
    }))
}

fn increment(key: u64) -> Request {
    Request::single(vec!["INCR".into(), key.to_string().into()])
}

#[test]
fn requests_that_precede_their_shards_are_batched_by_shard() {
    let mut coordinator = Coordinator::new("a".into(), 1, Fault::None);
    for number in 0..256 {
        ask(&mut coordinator, number, increment(number), 5_000);
    }
    assert_eq!(attempts(&mut coordinator, 0, &view_of(&[])), []);
    let lower = view().groups[0].group;
    let upper = GroupId { number: 2, ..lower };
    let listed = view_of(&[(0, SLOTS / 2, lower), (SLOTS / 2, SLOTS, upper)]);
    assert_eq!(attempts(&mut coordinator, RETRY_MS, &listed).len(), 2);
    let batched = coordinator.open.values().map(|it| it.batch.len());
    assert_eq!(batched.sum::<usize>(), 256);
}

/// The leader handles 50 attempts per second, and defers all requests for the first 15 s.
#[test]
fn retries_do_not_outgrow_a_slow_leader() {
    const REQUESTS: u64 = 200;
    let (mut coordinator, view) = (Coordinator::new("a".into(), 1, Fault::None), view());
    let (leader, mut queue) = (NodeName::from("b"), std::collections::VecDeque::new());
    for number in 0..REQUESTS {
        // The deadlines are too far apart for a batch.
        ask(
            &mut coordinator,
            number,
            increment(number),
            60_000 + 100 * number,
        );
    }
    for now in (0..25_000).step_by(20) {
        for (to, number, attempt) in attempts(&mut coordinator, now, &view) {
            let id = ((1, number), attempt);
            if to == leader {
                queue.push_back(id);
            } else {
                let redirect = GroupReply::NotLeader {
                    leader: Some(leader.clone()),
                };
                coordinator.answered(now, &to, id, redirect, Bytes::new());
            }
        }
        assert!(queue.len() as u64 <= 2 * REQUESTS, "after {now} ms");
        if let Some(id) = queue.pop_front() {
            let reply = if now < 15_000 {
                GroupReply::Busy
            } else {
                GroupReply::Done
            };
            coordinator.answered(now, &leader, id, reply, Bytes::new());
        }
    }
    assert!(coordinator.open.is_empty());
}
