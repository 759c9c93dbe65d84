use super::*;
use crate::effect::rejected;
use crate::execution::output_gate::OutputGate;
use crate::fixtures::{Fixture, ID, VALUE, key};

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
        replications.count_local_writes(&node.view, |_| false);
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
            .handle_reply(&self.node.view, id, reply)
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
