//! Keeps the deferred replies of Raft services until their coordinators fetch them.
//!
//! The log entry of a deferred command has a ticket in place of a reply. The ticket names the node
//! that runs the future, so the reply does not depend on a later leader.

use std::collections::BTreeMap;

use rkv_messages::message::Answer;

use crate::reply::ReplyTo;

/// What has arrived for a ticket so far.
enum TicketState {
    Issued,
    Awaited(ReplyTo),
    Resolved(Answer),
}

/// The open tickets of one node. A pure state machine, whose methods return the reply to send.
#[derive(Default)]
pub(crate) struct Tickets {
    /// Each with the deadline of its call.
    open: BTreeMap<u128, (u64, TicketState)>,
    last: u64,
}

impl Tickets {
    /// Returns a ticket that no other boot of this node has used.
    pub(crate) fn issue(&mut self, boot: u64, until_ms: u64) -> u128 {
        self.last += 1;
        let ticket = u128::from(boot) << 64 | u128::from(self.last);
        self.open.insert(ticket, (until_ms, TicketState::Issued));
        ticket
    }

    /// Records the result of a future.
    pub(crate) fn resolve(&mut self, ticket: u128, reply: Answer) -> Option<(ReplyTo, Answer)> {
        let (until_ms, state) = self.open.remove(&ticket)?;
        if let TicketState::Awaited(to) = state {
            return Some((to, reply));
        }
        self.open
            .insert(ticket, (until_ms, TicketState::Resolved(reply)));
        None
    }

    /// Records that `to` waits for the result.
    pub(crate) fn await_reply(&mut self, ticket: u128, to: ReplyTo) -> Option<Answer> {
        match self.open.remove(&ticket) {
            Some((_, TicketState::Resolved(reply))) => Some(reply),
            Some((until_ms, _)) => {
                self.open
                    .insert(ticket, (until_ms, TicketState::Awaited(to)));
                None
            }
            None => Some(Answer::Failed {
                text: "the command was applied, but its deferred reply is lost".to_owned(),
                maybe_applied: true,
            }),
        }
    }

    /// Forgets the results that no coordinator has fetched by their deadline. The others still get
    /// one.
    pub(crate) fn expire(&mut self, now_ms: u64) {
        self.open.retain(|_, (until_ms, state)| {
            now_ms <= *until_ms || !matches!(state, TicketState::Resolved(_))
        });
    }
}

#[cfg(test)]
mod tests {
    use rkv_messages::message::RequestId;

    use super::*;

    #[test]
    fn reply_meets_its_coordinator_in_either_order_until_it_expires() {
        let (mut tickets, to) = (Tickets::default(), ReplyTo::Local(RequestId(1)));
        let [early, late, unfetched] = [(); 3].map(|()| tickets.issue(7, 100));
        assert_eq!(tickets.resolve(early, Answer::Stored), None);
        assert_eq!(tickets.await_reply(early, to.clone()), Some(Answer::Stored));
        assert_eq!(tickets.await_reply(late, to.clone()), None);
        tickets.resolve(unfetched, Answer::Stored);
        tickets.expire(101);
        assert_eq!(
            tickets.resolve(late, Answer::Stored),
            Some((to.clone(), Answer::Stored))
        );
        let lost = tickets.await_reply(unfetched, to);
        assert!(matches!(
            lost,
            Some(Answer::Failed {
                maybe_applied: true,
                ..
            })
        ));
        assert!(tickets.open.is_empty());
    }
}
