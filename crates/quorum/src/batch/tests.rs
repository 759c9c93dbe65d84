//! Checks that an operation in a batch matches its state machine step by step.

use proptest::prelude::*;

use super::*;
use crate::WriteOp;
use crate::tracker::PendingRequests;

const STAMP: Timestamp = Timestamp {
    time: 100,
    boot: 9,
    seq: 0,
};
const BEGUN_MS: u64 = 5_000;

fn preflist(places: &str) -> Arc<Preflist> {
    Arc::new(crate::fixtures::preflist(1, places, "x"))
}

fn nodes() -> Nodes {
    ["c", "a", "b"].into_iter().map(NodeName::from).collect()
}

/// Returns the awaited requests and the time of the next tick.
fn waits<'a>(votes: &Votes, nodes: &'a Nodes) -> (PendingRequests<'a>, Option<u64>) {
    let awaited = votes.awaited().map(|(node, id)| (&nodes[node], id));
    let tick_ms = (!votes.is_complete()).then(|| BEGUN_MS + votes.patience_ms());
    (awaited.collect(), tick_ms)
}

/// Picks an awaited request, or else a duplicate or one that was never sent.
fn pick(votes: &Votes, at: usize) -> (usize, ReplicaRequestId) {
    let other = (at % 3, ReplicaRequestId(at as u32 / 12));
    votes.awaited().nth(at % 4).unwrap_or(other)
}

#[test]
fn batch_requires_all_owners_up_and_nonzero_timeout() {
    // Otherwise a down owner would get neither the write nor a hint, and a put that starts at its
    // deadline would be sent but never completed.
    let fits = |places, n, ms| Votes::new(n, ms, &preflist(places), &mut Nodes::new()).is_some();
    assert!(fits("abc", 3, 1) && fits("abC", 2, 1) && fits("aaa", 3, 1));
    assert!(!fits("abC", 3, 1) && !fits("ab", 3, 1) && !fits("abc", 3, 0));
    assert!(fits("abcdefgh", 8, 1) && !fits("abcdefghi", 9, 1));
}

proptest! {
    #[test]
    fn put_matches_its_state_machine(
        places in "[abc]{1,5}",
        (w, pw) in (1..=5_u8, 0..=5_u8),
        replies in prop::collection::vec(0..60_usize, 0..8),
    ) {
        let (n, preflist, mut nodes) = (places.len() as u8, preflist(&places), nodes());
        let policy = PutPolicy { n, w: w.min(n), pw: pw.min(n), timeout_ms: 1_000 };
        let mut votes = Votes::of_put(&policy, &preflist, &mut nodes).unwrap();
        let mut put = Put::new(policy, &preflist, WriteOp::Tombstone, STAMP, "a".into());
        let (mut replayed, clock) = (put.clone(), Clock::new(9, 500));
        put.step(BEGUN_MS, put::Event::Begin, &clock, &mut put::Effects::new());
        let mut effects = put::Effects::new();
        for at in replies {
            prop_assert_eq!(waits(&votes, &nodes), (put.awaited(), put.next_tick_ms()));
            let (node, ask) = pick(&votes, at);
            let counted = votes.count(node, ask, Vote::Stored);
            let result = (counted == Counted::Quorum).then(|| votes.put_outcome(STAMP)).map(Ok);
            let (node, answer) = (nodes[node].clone(), put::Answer::Stored);
            let event = put::Event::Answer { node, ask, answer };
            prop_assert_eq!(result, put.step(BEGUN_MS, event, &clock, &mut effects));
        }
        let finished = votes.is_complete().then_some(put::Effect::Finished);
        prop_assert_eq!(&effects[..], finished.as_slice());
        votes.replay_put(&mut replayed, BEGUN_MS, &clock);
        prop_assert_eq!(format!("{replayed:?}"), format!("{put:?}"));
    }

    #[test]
    fn get_matches_its_state_machine(
        places in "[abc]{1,5}",
        (r, pr) in (1..=5_u8, 0..=5_u8),
        (notfound_ok, spares) in any::<(bool, bool)>(),
        replies in prop::collection::vec((0..60_usize, 0..8_u8), 0..8),
    ) {
        let (n, preflist, mut nodes) = (places.len() as u8, preflist(&places), nodes());
        let policy = GetPolicy { n, r: r.min(n), pr: pr.min(n), notfound_ok, timeout_ms: 1_000 };
        let mut votes = Votes::of_get(&policy, &preflist, &mut nodes).unwrap();
        let mut get = Get::new(policy, &preflist);
        let mut replayed = get.clone();
        if spares {
            votes.prefer(&[(1, 30), (2, 700), (0, 30)]);
            get.prefer(|all| all.sort(), |node| if node.as_str() == "b" { 700 } else { 30 });
        }
        get.step(BEGUN_MS, get::Event::Begin, &mut get::Effects::new());
        let (mut effects, mut next) = (get::Effects::new(), get::Event::Tick);
        for (at, what) in replies {
            prop_assert_eq!(waits(&votes, &nodes), (get.awaited(), get.next_tick_ms()));
            let object = match what {
                0 => Some(Object::tombstone(Timestamp { seq: 1, ..STAMP })),
                1..=2 => None,
                _ => Some(Object::value(STAMP, Bytes::from_static(b"x"))),
            };
            let encoded = object.as_ref().map(|it| Bytes::from(it.encode()));
            let (node, ask) = pick(&votes, at);
            let counted = votes.count(node, ask, encoded.as_ref().map_or(Vote::NotFound, Vote::Found));
            let answer = object.map_or(get::Answer::NotFound, get::Answer::Found);
            let event = get::Event::Answer { node: nodes[node].clone(), ask, answer };
            if counted == Counted::Unusual {
                next = event;
                break;
            }
            let result = (counted == Counted::Quorum).then(|| votes.clone().get_outcome()).map(Ok);
            prop_assert_eq!(result, get.step(BEGUN_MS, event, &mut effects));
        }
        let finished = votes.is_complete().then_some(get::Effect::Finished);
        prop_assert_eq!(&effects[..], finished.as_slice());
        votes.replay_get(&mut replayed, BEGUN_MS);
        for event in [next, get::Event::Tick, get::Event::Tick] {
            let step = |get: &mut Get| {
                let (now_ms, mut effects) = (get.next_tick_ms(), get::Effects::new());
                (now_ms, get.step(now_ms.unwrap_or(BEGUN_MS), event.clone(), &mut effects), effects)
            };
            prop_assert_eq!(step(&mut replayed), step(&mut get));
        }
    }
}
