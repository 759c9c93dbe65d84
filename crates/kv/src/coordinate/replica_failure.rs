//! Keeps the error of a replica for a listing that goes on to other replicas, and may fail later.

use rkv_messages::message::Answer;

use super::Reply;
use crate::error::KvError;

/// The last error that a replica has replied with, if any.
#[derive(Default)]
pub(crate) struct ReplicaFailure(Option<String>);

impl ReplicaFailure {
    pub(crate) fn record(&mut self, reply: Option<&Reply>) {
        if let Some(reply) = reply
            && let Answer::Failed { text, .. } = &reply.answer
        {
            self.0 = Some(format!("{}: {text}", reply.node));
        }
    }

    /// Returns the error of a listing that has run out of replicas.
    pub(crate) fn into_error(self, summary: &str) -> KvError {
        let reason = match self.0 {
            Some(failure) => format!("{summary} ({failure})"),
            None => summary.to_owned(),
        };
        KvError::NotListed { why: reason }
    }
}
