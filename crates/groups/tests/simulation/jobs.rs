//! Clients that push jobs to a list, and clients that block to pop them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_groups::{Failure, Replies, Request, RequestId};

use crate::clients::request;

/// The first request ID of these clients.
pub(crate) const FIRST: u64 = 1 << 40;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Open {
    Push(u64),
    Pop,
}

/// The state of all job clients.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    last: u64,
    open: BTreeMap<RequestId, Open>,
    pushed: BTreeSet<u64>,
    pub(crate) popped: BTreeSet<u64>,
    /// The number of pops with an unknown outcome.
    unknown: usize,
}

impl Jobs {
    /// Generates the next request.
    pub(crate) fn ask(&mut self, random: u64) -> (RequestId, Request) {
        self.last += 1;
        let ask = RequestId(FIRST + self.last);
        if random.is_multiple_of(2) {
            self.open.insert(ask, Open::Push(self.last));
            return (ask, request(&["rpush", "jobs", &self.last.to_string()]));
        }
        self.open.insert(ask, Open::Pop);
        let waits_ms = [100, 5_000][random as usize / 2 % 2];
        let seconds = (waits_ms as f64 / 1_000.0).to_string();
        let waits = request(&["blpop", "none", "jobs", &seconds]);
        let waits_ms = Some(waits_ms);
        (ask, Request { waits_ms, ..waits })
    }

    pub(crate) fn answered(&mut self, ask: RequestId, result: &Result<Bytes, Failure>) {
        let open = self.open.remove(&ask).expect("each request completes once");
        match (open, result) {
            (Open::Push(job), Ok(_)) => {
                self.pushed.insert(job);
            }
            (Open::Pop, Ok(replies)) => {
                let replies = Replies::decode(replies.clone()).unwrap();
                let text = String::from_utf8(replies.0[0].to_vec()).unwrap();
                if text != "*-1\r\n" {
                    let job = text.trim_end().rsplit('\n').next().unwrap();
                    self.took(job.parse().unwrap());
                }
            }
            (Open::Pop, Err(Failure::Unknown)) => self.unknown += 1,
            (_, Err(error)) => assert!(!matches!(error, Failure::Refused(_)), "{error:?}"),
        }
    }

    pub(crate) fn took(&mut self, job: u64) {
        assert!(self.popped.insert(job), "job {job} was taken twice");
    }

    /// Checks, once the list is drained, that only pops without a reply have lost jobs.
    pub(crate) fn finish(&self) {
        let lost: Vec<&u64> = self.pushed.difference(&self.popped).collect();
        let unheard = self
            .open
            .values()
            .filter(|open| **open == Open::Pop)
            .count();
        let max = self.unknown + unheard;
        assert!(
            lost.len() <= max,
            "lost {lost:?}, at most {max} allowed: {self:?}"
        );
    }
}
