//! Serves stale reads from the state applied here, on any replica and without a majority.

use bytes::Bytes;

use super::leader::LeaderRequest;
use super::{Replica, ReplicaContext};
use crate::request::Request;

impl Replica {
    pub(super) fn answer_stale(&mut self, mut asked: LeaderRequest, env: &mut ReplicaContext<'_>) {
        if let Some(wanted) = asked.request.as_ref().and_then(Request::snapshot) {
            return self.serve_snapshot(asked, wanted, env);
        }
        if self.has_ended || self.state.applied.index < self.partly_applied.max(1) {
            return asked.redirect(env);
        }
        let lacks = Replica::lacks(&self.state.shard, asked.request.as_ref(), None);
        if let Some(answer) = lacks {
            return asked.answer(answer, Bytes::new(), env);
        }
        if let Some(wanted) = asked.request.as_ref().and_then(Request::machine) {
            return self.query(asked, wanted, env);
        }
        let Some(get) = asked.request.as_ref().and_then(Request::stale_get) else {
            return asked.refuse("ERR malformed request", env);
        };
        asked.request = Some(get);
        self.read(asked, env);
    }
}
