//! Runs a local read one step at a time, so that a simulator can put other events between them.

use std::pin::Pin;
use std::task::{Context, Waker};

use bytes::Bytes;
use rkv_raft::GroupId;

use super::read::{Acquired, LocalRead};
use crate::request::EncodedRequest;

enum Stage {
    Acquired(Acquired),
    Evaluated(LocalRead),
}

/// A local read between two steps.
pub struct SteppedRead {
    stage: Stage,
    request: EncodedRequest,
}

/// The result of a step.
pub enum Step {
    /// Another step must follow.
    Continue(Box<SteppedRead>),
    /// The encoded replies.
    Served(Bytes),
    /// The request must go to the driver.
    Abandoned(EncodedRequest),
}

impl SteppedRead {
    /// Returns the read, and the group in which the caller must start a round.
    pub fn new(acquired: Acquired, request: EncodedRequest) -> (Box<SteppedRead>, Option<GroupId>) {
        let round = match &acquired {
            Acquired::Ready(_) => None,
            Acquired::Waiting(wait) => wait.round_to_start(),
        };
        let stage = Stage::Acquired(acquired);
        (Box::new(SteppedRead { stage, request }), round)
    }

    /// Polls the round, evaluates or validates.
    pub fn step(self, now: u64) -> Step {
        let SteppedRead { stage, mut request } = self;
        let stage = match stage {
            Stage::Acquired(Acquired::Waiting(mut wait)) => {
                let cx = &mut Context::from_waker(Waker::noop());
                if Pin::new(&mut wait).poll(cx).is_pending() {
                    Stage::Acquired(Acquired::Waiting(wait))
                } else if let Some(read) = wait.acquire(now) {
                    Stage::Acquired(Acquired::Ready(read))
                } else {
                    return Step::Abandoned(request);
                }
            }
            Stage::Acquired(Acquired::Ready(mut read)) => {
                read.evaluate(&mut request);
                Stage::Evaluated(read)
            }
            Stage::Evaluated(read) => {
                return read
                    .validate()
                    .map_or(Step::Abandoned(request), Step::Served);
            }
        };
        Step::Continue(Box::new(SteppedRead { stage, request }))
    }
}
