//! Handles the replies of leaders and other nodes: completes a request or schedules its retry.

use bytes::Bytes;
use rkv_messages::groups::{GroupReply, SlotOwner};
use rkv_ring::NodeName;

use super::{ATTEMPT_TIMEOUT_MS, Coordinator, LATER_BOOT, RETRY_MS, Silence};
use crate::event::Failure;
use crate::request::Request;
use crate::request::client_writes::NO_SESSION_CODE;

/// Polling interval for a request that the leader has acknowledged as pending.
const POLL_INTERVAL_MS: u64 = 2_000;

impl Coordinator {
    /// Handles a node's reply.
    pub(crate) fn answered(
        &mut self,
        now: u64,
        from: &NodeName,
        ((boot, number), attempt): ((u64, u64), u64),
        reply: GroupReply,
        body: Bytes,
    ) {
        let open = self.open.get_mut(&number).filter(|_| boot == self.boot);
        let Some(open) = open else {
            return;
        };
        let is_latest = open.tries as u64 == attempt;
        if open.waits.is_none() && (is_latest || open.is_unsure) {
            self.backlogs
                .record_reply(now, from, is_latest.then_some(open.sent_ms));
        }
        let (group, turn_ms) = (open.group.filter(|_| !open.is_stale), open.turn_ms());
        let has_no_leader = matches!(reply, GroupReply::NotLeader { .. } | GroupReply::Unsure);
        // Any node may report that, so it does not show that the group has a leader.
        let is_lost = reply == GroupReply::Lost;
        match reply {
            // A leader may not have recorded that a blocked request timed out, so a later attempt
            // could still take an element.
            GroupReply::Done if open.waits.is_some() && !is_latest => {}
            GroupReply::Done => self.end(number, Ok(body)),
            // The failure of an earlier attempt says nothing about the latest one.
            _ if !is_latest || open.at.is_none() => {}
            GroupReply::Refused { text } if text == LATER_BOOT => {
                self.boot_session = Some(format!("{}@{}", self.life, self.boot).into());
                (open.at, open.is_in_boot_session) = (None, true);
                match open.may_have_written() {
                    // The new session would not recognise an earlier attempt.
                    true => self.end(number, Err(Failure::Unknown)),
                    false => self.wake(number, now),
                }
            }
            // A rejection is not logged, so it says nothing about an attempt at another node.
            GroupReply::Refused { .. } if open.is_write && open.has_moved => {
                if Request::is_batch(&open.body) {
                    // A stalled leader exceeds the time limit of any batch. Its parts would get new
                    // numbers and could execute twice, so it is retried whole under this one.
                    open.body = Request::without_batch_limits(&open.body);
                    open.at = None;
                    self.wake(number, now);
                } else {
                    self.end(number, Err(Failure::Unknown));
                }
            }
            // An earlier attempt may be the reason why its session rejects this one.
            GroupReply::Refused { text } if open.is_unsure && text.starts_with(NO_SESSION_CODE) => {
                self.end(number, Err(Failure::Unknown));
            }
            GroupReply::Refused { text } => self.end(number, Err(Failure::Refused(text))),
            GroupReply::NotLeader { .. } | GroupReply::WrongShard { .. }
                if open.holder.is_some() =>
            {
                let text = crate::export::frozen::lost("the replica that held it was removed");
                self.end(number, Err(Failure::Refused(text)));
            }
            GroupReply::Waits => {
                open.silence = Silence::Expected;
                if open.waits.is_some() && !body.is_empty() {
                    open.body = body;
                } else if let Ok(ms) = body[..].try_into().map(u64::from_be_bytes) {
                    self.extend(number, ms);
                }
                self.wake(number, now + POLL_INTERVAL_MS);
            }
            GroupReply::Sending { bytes } => {
                open.begin_transfer(now, bytes);
                self.wake(number, now + ATTEMPT_TIMEOUT_MS);
            }
            // A small reply takes another connection, so this one may have overtaken it. A request
            // that has no time for another attempt would fail just before its reply arrives.
            GroupReply::Lost if now + RETRY_MS >= open.until_ms => {
                (open.transfer_until_ms, open.until_ms) = (0, now + RETRY_MS);
                self.wake(number, now + RETRY_MS);
            }
            GroupReply::Lost => {
                // The node is alive, so the request is sent to it again.
                (open.transfer_until_ms, open.silence) = (0, Silence::Expected);
                self.wake(number, now);
            }
            GroupReply::Unsure => {
                open.give_up();
                self.wake(number, now + turn_ms);
            }
            GroupReply::WrongShard { slots, others } => {
                open.at = None;
                let (part_of, is_looping) = (open.part_of, open.tries % 4 == 0);
                if let Some(group) = open.group {
                    let nodes = vec![from.clone()];
                    let owner = SlotOwner {
                        slots,
                        group,
                        nodes,
                    };
                    self.routes.learn(owner, others);
                }
                match part_of {
                    Some((parent, _)) => self.restart_parts(now, parent),
                    None if is_looping => self.wake(number, now + RETRY_MS),
                    None => self.wake(number, now),
                }
            }
            GroupReply::Busy => {
                open.at = None;
                self.wake(number, now + RETRY_MS);
            }
            GroupReply::NotLeader { leader } => {
                open.at = None;
                // Pause periodically in case two nodes redirect to each other.
                let is_news = leader.as_ref().is_some_and(|leader| leader != from);
                let pause = if is_news && open.tries % 4 != 0 {
                    0
                } else {
                    turn_ms
                };
                self.leaders.retain(|_, leader| leader != from);
                open.named = leader.filter(|_| is_news);
                self.wake(number, now + pause);
            }
        }
        match group.filter(|_| is_latest) {
            Some(group) if has_no_leader => self.suspect(now, group),
            Some(_) if is_lost => {}
            Some(group) => self.end_outage(group),
            None => {}
        }
    }

    /// Adds the leader's time limit for an evaluation to a request's timeout, once, so that the
    /// client gets the result or the error that names the limit.
    fn extend(&mut self, number: u64, limit_ms: u64) {
        let Some(open) = self.open.get_mut(&number) else {
            return;
        };
        let more = limit_ms.saturating_sub(open.extension_ms);
        let sleeps_until_timeout = open.due >= open.until_ms;
        open.extension_ms += more;
        open.until_ms = open.until_ms.saturating_add(more);
        open.is_script = true;
        if let Some((parent, _)) = open.part_of {
            self.extend(parent, limit_ms);
        } else if sleeps_until_timeout {
            self.wake(number, u64::MAX);
        }
    }
}
