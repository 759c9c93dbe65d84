//! Serves stale reads from the state applied here, on any replica and without a majority.

use bytes::Bytes;
use rkv_messages::groups::GroupAnswer;

use super::leader::Asked;
use super::{Around, Replica};
use crate::evaluate::{Setting, evaluate};
use crate::request::Request;
use crate::state::Applied;

impl Replica {
    pub(super) fn answer_stale(&mut self, asked: Asked, around: &mut Around<'_>) {
        let Applied {
            index,
            time_ms,
            keys,
            last_id,
        } = self.state.applied;
        if self.has_ended || index == 0 {
            return asked.ask_elsewhere(around);
        }
        let lacks = Replica::lacks(&self.state.shard, asked.request.as_ref(), None);
        if let Some(answer) = lacks {
            return asked.answer(answer, Bytes::new(), around);
        }
        if let Some(wanted) = asked.request.as_ref().and_then(Request::machine) {
            return self.query(asked, &wanted, around);
        }
        let Some(get) = asked.request.as_ref().and_then(Request::stale_get) else {
            return asked.refuse("ERR a damaged request", around);
        };
        let setting = Setting {
            // What had ended by the time of this state is gone.
            now_ms: time_ms,
            slots: (self.state.shard.first, self.state.shard.end),
            ..self.setting((index, keys, last_id), around)
        };
        let table = self.state.table();
        match evaluate(&get, &[&self.state.fresh], &table, setting, None) {
            Ok(read) => asked.answer(GroupAnswer::Done, read.outcome.replies, around),
            Err(text) => asked.refuse(&text, around),
        }
    }
}
