//! Executes a service's command on each owner of a key, and collects a quorum of replies.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use rkv_messages::message::{Answer, ServiceId};
use rkv_messages::service::{CallScope, HANDLER_BUSY, VnodeRequest};
use rkv_ring::{NodeName, Partition, Slot};

use super::ServiceRouter;
use super::call::{ServiceCall, ServiceError, call_request, owners_running};
use super::routing::Round;
use crate::coordinate::Reply;
use crate::environment::Done;

/// The replies of the first owners that executed the command, in order of arrival.
pub type EachResult = Result<Vec<(NodeName, Bytes)>, ServiceError>;

/// Counts the replies to one call.
struct EachReplies {
    needed: usize,
    /// The number of owners that have neither replied nor timed out.
    pending: usize,
    replies: Vec<(NodeName, Bytes)>,
    /// Whether an owner without a successful reply may have executed the command.
    is_in_doubt: bool,
    /// The latest rejection that a retry would repeat.
    rejection: Option<ServiceError>,
}

impl EachReplies {
    /// Records one owner's reply, or its absence. Returns the call's result once it is decided. A
    /// failure waits for all owners, so that it can tell whether any has executed the command.
    fn record(&mut self, reply: Option<Reply>) -> Option<EachResult> {
        self.pending -= 1;
        match reply.map(|reply| (reply.node, reply.answer)) {
            Some((node, Answer::Custom(reply))) => self.replies.push((node, reply)),
            Some((node, outcome)) if VnodeRequest::is_unsupported(&outcome) => {
                self.rejection = Some(ServiceError::Unsupported(node));
            }
            Some((
                _,
                Answer::Failed {
                    text,
                    maybe_applied: false,
                },
            )) if text.starts_with(HANDLER_BUSY) => {}
            Some((
                _,
                Answer::Failed {
                    text,
                    maybe_applied: false,
                },
            )) => self.rejection = Some(ServiceError::Rejected(text)),
            Some((_, Answer::Busy | Answer::NotOwner(_) | Answer::Behind(_))) => {}
            _ => self.is_in_doubt = true,
        }
        if self.replies.len() >= self.needed {
            return Some(Ok(self.replies.clone()));
        }
        let maybe_applied = self.is_in_doubt || !self.replies.is_empty();
        let error = match &self.rejection {
            _ if self.pending > 0 => return None,
            Some(rejection) if !maybe_applied => rejection.clone(),
            _ => ServiceError::QuorumNotMet {
                replied: self.replies.len(),
                needed: self.needed,
                maybe_applied,
            },
        };
        Some(Err(error))
    }
}

impl ServiceRouter {
    /// Sends a command to each live owner among the first `n` of `key`, and calls `done` once `w`
    /// of them have executed it. `None` means all replicas for `n`, and a majority of `n` for `w`.
    pub fn call_each(
        self: &Arc<Self>,
        (service, name): (ServiceId, String),
        (key, command): (Bytes, Bytes),
        (n, w): (Option<u8>, Option<u8>),
        timeout_ms: u64,
        done: Done<(Partition, EachResult)>,
    ) {
        let view = self.node.view();
        let partition = view.ring().partition_of(Slot::of(&key));
        let (up, owners) = owners_running(&view, partition, (service, &name), n);
        let majority = rkv_quorum::policy::majority(n.unwrap_or(view.ring().replicas));
        let needed = usize::from(w.unwrap_or(majority)).min(owners).max(1);
        if up.len() < needed {
            if timeout_ms > 0 && self.coordinator.has_suspect(view.preflist(partition), n) {
                let until_ms = self.node.now_ms() + timeout_ms;
                return self.node.defer(self, move |router| {
                    let left_ms = until_ms.saturating_sub(router.node.now_ms());
                    router.call_each((service, name), (key, command), (n, w), left_ms, done);
                });
            }
            let up = up.len();
            return done((partition, Err(ServiceError::TooFewOwners { up, needed })));
        }
        let tally = EachReplies {
            needed,
            pending: up.len(),
            replies: Vec::new(),
            is_in_doubt: false,
            rejection: None,
        };
        let shared = Arc::new(Mutex::new((tally, Some(done))));
        let each = Some(self.clock.next_stamp());
        for node in up {
            let shared = shared.clone();
            let on_reply = Box::new(move |reply: Option<(Partition, Reply)>| {
                let mut state = shared.lock();
                let result = state.0.record(reply.map(|(_, reply)| reply));
                let finished = result.and_then(|result| Some((state.1.take()?, result)));
                drop(state);
                if let Some((done, result)) = finished {
                    done((partition, result));
                }
            });
            self.run_call(ServiceCall {
                service,
                name: Some(name.clone()),
                slot: Slot::of(&key),
                request: call_request(
                    key.clone(),
                    command.clone(),
                    CallScope { n, w, each },
                    Default::default(),
                ),
                only: Some(node),
                until_ms: self.node.now_ms() + timeout_ms,
                round: Round::default(),
                rejection: None,
                done: self.counted(on_reply),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the results after each of three replies, of which two must succeed.
    fn results(answers: [Option<Answer>; 3]) -> [Option<EachResult>; 3] {
        let mut tally = EachReplies {
            needed: 2,
            pending: 3,
            replies: Vec::new(),
            is_in_doubt: false,
            rejection: None,
        };
        let reply = |answer| Reply {
            node: "a".into(),
            answer,
            body: Bytes::new(),
        };
        answers.map(|answer| tally.record(answer.map(reply)))
    }

    #[test]
    fn failure_is_reported_as_not_applied_only_if_no_owner_executed_the_command() {
        let ok = || Some(Answer::Custom(Bytes::new()));
        let no = || {
            Some(Answer::Failed {
                text: "no".to_owned(),
                maybe_applied: false,
            })
        };
        let not_met = |replied, maybe_applied| {
            Some(Err(ServiceError::QuorumNotMet {
                replied,
                needed: 2,
                maybe_applied,
            }))
        };
        let busy = || Some(Answer::Busy);
        let rejected = Some(Err(ServiceError::Rejected("no".to_owned())));
        assert!(matches!(
            results([ok(), ok(), None]),
            [None, Some(Ok(_)), _]
        ));
        assert_eq!(results([no(), no(), busy()]), [None, None, rejected]);
        assert_eq!(results([no(), no(), ok()]), [None, None, not_met(1, true)]);
        assert_eq!(results([no(), None, no()])[2], not_met(0, true));
        assert_eq!(results([busy(), busy(), busy()])[2], not_met(0, false));
        let released = Some(Answer::Failed {
            text: "the key is none of this partition".to_owned(),
            maybe_applied: false,
        });
        let unsupported = Some(Err(ServiceError::Unsupported("a".into())));
        assert_eq!(results([busy(), released, busy()])[2], unsupported);
    }
}
