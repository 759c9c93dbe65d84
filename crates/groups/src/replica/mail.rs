//! The events on the path of a request, which a replica can handle concurrently with other replicas.

use rkv_raft::{Event, Message, ReplicaId};
use rkv_storage::Error;

use super::Replica;
use super::context::ReplicaContext;
use super::pending::Arrival;
use crate::event::Writer;

/// An event that has been routed to a replica.
pub(crate) enum Mail {
    Request(Arrival),
    /// An append or its acknowledgement, with the sender.
    Replication(ReplicaId, Message),
    Written(Writer, Result<(), Error>),
    /// Local reads wait for a round of heartbeats.
    ReadRound,
}

impl Mail {
    /// Returns the size of its commands or entries.
    pub(crate) fn bytes(&self) -> usize {
        match self {
            Mail::Request(arrival) => arrival.body.len(),
            Mail::Replication(_, message) => message.body_bytes(),
            Mail::Written(..) | Mail::ReadRound => 0,
        }
    }
}

impl Replica {
    pub(crate) fn receive_mail(&mut self, mail: Mail, env: &mut ReplicaContext<'_>) {
        match mail {
            Mail::Request(arrival) => self.receive_request(arrival, env),
            Mail::Replication(from, message) => self.take(env.now, Event::Heard { from, message }),
            Mail::Written(by, result) if by == self.writer => self.batch_written(&result, env),
            // The write of an earlier local replica of the group.
            Mail::Written(..) => {}
            Mail::ReadRound => self.raft.contact_followers(env.now),
        }
    }
}
