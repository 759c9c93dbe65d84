use rkv_messages::message::Message;

use super::*;
use crate::fixtures::{Fixture, ID};
use crate::reply::rejected;

/// The election on `a`, the first of three owners.
struct Contender {
    node: Fixture,
    election: Election,
    ids: Ids,
    /// The latest request to each owner.
    sent: BTreeMap<NodeName, (RequestId, VnodeRequest)>,
}

impl Contender {
    fn new() -> Contender {
        Contender {
            node: Fixture::new(&["a", "b", "c"]),
            election: Election::default(),
            ids: Ids::new(ID, 0),
            sent: BTreeMap::new(),
        }
    }

    /// Advances the election every 100 ms.
    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / RESEND_MS {
            self.node.now_ms += RESEND_MS;
            let (owners, mut effects) = (Owners::of(&self.node.view, ID), Vec::new());
            let candidate = Candidate {
                owners: &owners,
                is_serving: true,
                has_calls: false,
                have_batches_ended: true,
                hints: &HintCounts::default(),
            };
            (self.election).advance(&self.node.cx(), candidate, &mut self.ids, &mut effects);
            for effect in effects {
                if let Effect::Send { to, message } = effect
                    && let Message::Command { id, body, .. } = *message
                {
                    self.sent.insert(to, (id, unpack(&body).unwrap()));
                }
            }
        }
    }

    fn reply(&mut self, owner: &str, reply: Answer) {
        let (id, _) = self.sent[&NodeName::from(owner)];
        assert!(self.election.handle_reply(self.node.now_ms, id, &reply));
    }
}

fn answer(reply: ClaimReply) -> Answer {
    Answer::Custom(pack(&reply))
}

#[test]
fn claim_needs_every_live_owner_and_a_failure_is_no_grant() {
    let mut contender = Contender::new();
    contender.pass(100);
    contender.reply("b", answer(ClaimReply::Granted));
    contender.reply("c", rejected("the disk is full"));
    contender.pass(100);
    assert!(contender.election.is_claiming());
    contender.reply("c", answer(ClaimReply::Granted));
    contender.pass(100);
    assert!(contender.election.is_executor());
}

#[test]
fn silent_owner_is_skipped_only_if_it_does_not_reply_through_another() {
    for (relayed_reply, is_elected) in [(answer(ClaimReply::Denied), false), (Answer::Busy, true)] {
        let mut contender = Contender::new();
        contender.pass(100);
        contender.reply("b", answer(ClaimReply::Granted));
        contender.pass(RELAY_AFTER_MS);
        let (_, request) = &contender.sent[&NodeName::from("b")];
        assert!(matches!(request, VnodeRequest::Relay { to, .. } if to.as_str() == "c"));
        contender.reply("b", relayed_reply);
        contender.pass(MAX_SILENCE_MS);
        assert_eq!(contender.election.is_executor(), is_elected);
    }
}

#[test]
fn executor_resigns_without_a_live_majority() {
    let mut contender = Contender::new();
    contender.node.set_up("c", false);
    contender.pass(100);
    contender.sent.clear();
    contender.election.votes.insert("b".into(), Vote::Granted);
    contender.pass(100);
    assert!(contender.election.is_executor());
    contender.node.set_up("b", false);
    contender.pass(100);
    assert!(!contender.election.is_executor() && !contender.election.is_claiming());
}
