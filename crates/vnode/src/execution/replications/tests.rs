use rkv_ring::Ring;

use super::*;
use crate::execution::output_gate::OutputGate;
use crate::fixtures::{Fixture, ID, VALUE, key};
use crate::reply::rejected;

/// An entry that is stored on `a`, and is being replicated to `b` and `c`.
struct Scenario {
    node: Fixture,
    replications: Replications,
    gate: OutputGate<()>,
    requests: [RequestId; 2],
}

impl Scenario {
    fn start(timeout_ms: u64) -> Scenario {
        let node = Fixture::new(&["a", "b", "c"]);
        let options = BatchOptions {
            scope: CallScope::default(),
            mode: Mode::Executor,
            is_sloppy: false,
            until_ms: node.now_ms + timeout_ms,
        };
        let entries = [(key(1), VALUE)].into();
        let replication = Replication::plan(&node.cx(), ID, entries, options).unwrap();
        let mut gate = OutputGate::default();
        gate.hold((), Some(replication.progress()));
        let mut replications = Replications::default();
        let ids = &mut Ids::new(ID, 0);
        let number = replications.start(&node.cx(), ID, replication, ids, &mut Vec::new());
        replications.written(number, None);
        replications.count_local_writes(&node.cx(), |_| false);
        let mut ids = Ids::new(ID, 0);
        let requests = [ids.fresh(), ids.fresh()];
        Scenario {
            node,
            replications,
            gate,
            requests,
        }
    }

    fn reply(&mut self, index: usize, reply: &Answer) -> Missing {
        let id = self.requests[index];
        self.replications
            .handle_reply(&self.node.cx(), id, reply)
            .unwrap()
    }

    /// Returns the hints to store, and the number of requests sent.
    fn tick(&mut self) -> (Missing, usize) {
        let mut effects = Vec::new();
        let ids = &mut Ids::new(ID, 9);
        let missing = self
            .replications
            .tick(&self.node.cx(), ID, ids, &mut effects);
        (missing, effects.len())
    }

    fn result(&mut self) -> Option<Result<(), Answer>> {
        self.gate.advance().outputs.pop().map(|((), result)| result)
    }
}

#[test]
fn reply_waits_for_every_owner_until_it_is_down() {
    let mut scenario = Scenario::start(1_000);
    scenario.reply(0, &Answer::Stored);
    assert_eq!(scenario.result(), None);
    scenario.node.set_up("c", false);
    assert_eq!(scenario.tick().0, [(key(1), vec!["c".into()])].into());
    assert_eq!(scenario.result(), Some(Ok(())));
    assert!(scenario.replications.is_empty());
}

#[test]
fn reply_waits_for_a_silent_owner_only_briefly_and_that_owner_gets_a_hint() {
    let mut scenario = Scenario::start(1_000);
    scenario.reply(0, &Answer::Stored);
    scenario.node.now_ms += LATE_AFTER_MS - 1;
    scenario.tick();
    assert_eq!(scenario.result(), None);
    scenario.node.now_ms += 1;
    assert_eq!(scenario.tick().0, Missing::new());
    assert_eq!(scenario.result(), Some(Ok(())));
    scenario.node.now_ms += 1_000;
    assert_eq!(scenario.tick().0, [(key(1), vec!["c".into()])].into());
    assert_eq!(scenario.replications.bytes(), 0);
}

#[test]
fn write_without_a_majority_fails_as_maybe_applied() {
    let mut scenario = Scenario::start(1_000);
    for index in 0..2 {
        assert_eq!(scenario.reply(index, &rejected("full")).len(), 1);
    }
    let result = scenario.result();
    assert!(matches!(
        result,
        Some(Err(Answer::Failed {
            maybe_applied: true,
            ..
        }))
    ));
}

#[test]
fn batch_outlives_an_impatient_caller_and_is_sent_again() {
    let mut scenario = Scenario::start(1);
    scenario.node.now_ms += FIRST_RESEND_MS;
    assert_eq!(scenario.tick(), (Missing::new(), 2));
    assert!(scenario.replications.awaits_majority());
    scenario.reply(1, &Answer::Stored);
    scenario.tick();
    assert_eq!(scenario.result(), Some(Ok(())));
}

/// Returns the node `a`, which owns nothing, in a ring with these replica positions and the further
/// members `fallbacks`. The node `x` is down.
fn fallback_beside(positions: [&str; 3], fallbacks: &[&str]) -> Fixture {
    let members = [&["a"], fallbacks, &positions].concat();
    let mut node = Fixture::new(&members);
    let mut ring = Ring::clone(node.view.ring());
    ring.replicas = 3;
    ring.rows.fill(positions.map(NodeName::from).into());
    node.view = View::new("a".into(), Arc::new(ring));
    for member in members {
        node.set_up(member, member != "x");
    }
    node
}

/// Replicates a sloppy call from a fallback. Returns the number of other nodes that have stored it
/// when it is acknowledged, or `None` if it is refused.
fn replies_until_sloppy_call_succeeds(node: &Fixture, w: Option<u8>) -> Option<usize> {
    let options = BatchOptions {
        scope: CallScope {
            w,
            ..CallScope::default()
        },
        mode: Mode::Fallback,
        is_sloppy: true,
        until_ms: node.now_ms + 1_000,
    };
    let replication = Replication::plan(&node.cx(), ID, [(key(1), VALUE)].into(), options)?;
    let mut gate = OutputGate::default();
    gate.bypass((), replication.progress());
    let mut replications = Replications::default();
    let ids = &mut Ids::new(ID, 0);
    let number = replications.start(&node.cx(), ID, replication, ids, &mut Vec::new());
    replications.written(number, None);
    replications.count_local_writes(&node.cx(), |_| false);
    let (mut ids, mut replies) = (Ids::new(ID, 0), 0);
    loop {
        if let Some(((), result)) = gate.advance().outputs.pop() {
            assert_eq!(result, Ok(()));
            return Some(replies);
        }
        replications
            .handle_reply(&node.cx(), ids.fresh(), &Answer::Stored)
            .unwrap();
        replies += 1;
    }
}

#[test]
fn fallback_counts_once_for_an_owner_of_several_positions() {
    let alone = fallback_beside(["x", "x", "x"], &[]);
    let acknowledged = |node: &Fixture| {
        [Some(1), Some(2), Some(3), None].map(|w| replies_until_sloppy_call_succeeds(node, w))
    };
    assert_eq!(acknowledged(&alone), [Some(0), None, None, None]);

    let with_two_others = fallback_beside(["x", "x", "x"], &["b", "c"]);
    assert_eq!(
        acknowledged(&with_two_others),
        [Some(0), Some(1), Some(2), Some(2)]
    );
}

#[test]
fn owner_counts_for_each_of_its_positions() {
    let required_replies =
        |positions| replies_until_sloppy_call_succeeds(&fallback_beside(positions, &[]), Some(3));
    assert_eq!(required_replies(["b", "b", "x"]), Some(1));
    assert_eq!(required_replies(["b", "x", "x"]), None);
}
