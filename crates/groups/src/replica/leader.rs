//! Evaluates commands on the leader, in the order in which it appends them, over the applied state and what was appended since.
//!
//! What they write and their replies go into the log; a reply leaves when its entry is committed. What only reads waits for a
//! read barrier instead.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::groups::{GroupAnswer, GroupMessage};
use rkv_raft::{CommandId, Event, Fault, Proposal, Refusal, ReplicaId, RequestId, Standing};
use rkv_ring::NodeName;
use rkv_scripts::Scripts;
use rkv_types::{KeyEvent, KnownBlocks};

use super::apart::Apart;
use super::census::Census;
use super::expiry::Expiry;
use super::sweep::Sweep;
use super::waiting::Waiting;
use super::wave::Wave;
use super::{Around, Replica};
use crate::evaluate::{Evaluated, Setting, evaluate, evaluate_knowing};
use crate::job::Above;
use crate::layers::Layer;
use crate::outcome::Outcome;
use crate::request::{Nature, Request};
use crate::shard::Shard;
use crate::state::Applied;
use crate::watches::{Changed, have_changed};

/// What only a leader knows.
pub(super) struct Ahead {
    /// What it has appended and not applied.
    pub(super) above: Above,
    /// As they are behind all that it has appended; some of them.
    pub(super) blocks: KnownBlocks,
    pub(super) changed: Changed,
    /// Keyspace events of entries that are not applied yet, by index. The log does not have them.
    pub(super) events: BTreeMap<u64, Vec<KeyEvent>>,
    pub(super) sweep: Sweep,
    pub(super) apart: Apart,
    pub(super) waiting: Waiting,
    pub(super) wave: Wave,
    pub(super) expiry: Expiry,
    /// The shard behind all that was appended.
    pub(super) shard: Shard,
    pub(super) census: Census,
    /// Commands a second.
    pub(super) load: u64,
    /// It has keys of a machine, perhaps not applied yet: they are no Redis keys.
    pub(super) has_machine: bool,
    /// Until then it takes no more commands of a machine on: all that it has are to be carried out first.
    pub(super) holds_until: u64,
}

impl Ahead {
    pub(super) fn of(applied: &Applied, shard: &Shard) -> Ahead {
        Ahead {
            above: Above {
                layer: Layer::default(),
                keys: applied.keys,
                last_id: applied.last_id,
            },
            blocks: KnownBlocks::default(),
            changed: Changed::since(applied.index),
            events: BTreeMap::new(),
            sweep: Sweep::default(),
            apart: Apart::default(),
            waiting: Waiting::default(),
            wave: Wave::default(),
            expiry: Expiry::default(),
            shard: shard.clone(),
            census: Census::default(),
            load: 0,
            has_machine: false,
            holds_until: 0,
        }
    }

    /// Whether something may be written that nobody has asked for.
    pub(super) fn may_write(&self) -> bool {
        !self.apart.is_busy() && self.shard.sealed.is_none()
    }

    /// This entry takes a neighbour in. What clients watch may have been changed there.
    pub(super) fn has_taken_in(&mut self, index: u64, outcome: Outcome) {
        self.changed.empty(index);
        self.blocks.clear();
        self.above.add(index, outcome);
        self.census.begin_anew();
    }

    /// This entry makes what was evaluated.
    pub(super) fn has_appended(&mut self, index: u64, evaluated: Evaluated) {
        if evaluated.outcome.empties {
            self.changed.empty(index);
            self.census.empty();
        }
        // What it did not look at may be another by now.
        self.blocks = evaluated.blocks;
        self.above.add(index, evaluated.outcome);
        for key in &evaluated.changed {
            self.changed.note(key, index);
            self.waiting.note(key);
        }
        if !evaluated.events.is_empty() {
            self.events.insert(index, evaluated.events);
        }
        self.sweep.notes.extend(evaluated.dropped);
        self.census.note(&evaluated.moved);
    }

    /// How many keys there are behind all that was appended.
    pub(super) fn keys(&self) -> i64 {
        self.above.keys
    }

    /// This entry deletes parts that nobody refers to.
    pub(super) fn has_swept(&mut self, index: u64, outcome: Outcome) {
        self.blocks.follow(&outcome.writes);
        self.above.add(index, outcome);
    }
}

/// A request that is not answered.
#[derive(Debug)]
pub(super) struct Asked {
    pub(super) from: NodeName,
    id: CommandId,
    /// The latest that came.
    attempt: u64,
    /// The slots of the shard that it is for, if it is about all keys.
    part: Option<(u16, u16)>,
    /// None once it is in the log.
    pub(super) request: Option<Request>,
    pub(super) nature: Nature,
    /// The replies, where the log does not have them.
    replies: Option<Bytes>,
    /// Its commands, if they go to the log at once.
    pub(super) writes: usize,
}

impl Asked {
    /// Whether it is to write, and is not in the log yet.
    pub(super) fn waits_to_write(&self) -> bool {
        self.request.is_some() && self.nature.is_write
    }

    pub(super) fn id(&self) -> &CommandId {
        &self.id
    }

    pub(super) fn is(&self, id: &CommandId) -> bool {
        (self.id.number, self.id.boot) == (id.number, id.boot) && self.id.node == id.node
    }

    /// It is carried out; these are the replies that the log has.
    pub(super) fn done(mut self, replies: Bytes, around: &mut Around<'_>) {
        let replies = self.replies.take().unwrap_or(replies);
        self.answer(GroupAnswer::Done, replies, around);
    }

    pub(super) fn answer(self, answer: GroupAnswer, replies: Bytes, around: &mut Around<'_>) {
        let asked = (self.id.boot, self.id.number);
        let message = GroupMessage::Answer {
            asked,
            attempt: self.attempt,
            answer,
        };
        around.out.send(self.from, message, replies);
    }

    /// Reports that the request is in progress. `is_resolved`: its arguments no longer depend on
    /// when it is evaluated, so the coordinator should send these from now on.
    fn acknowledge(&self, attempt: u64, is_resolved: bool, around: &mut Around<'_>) {
        let message = GroupMessage::Answer {
            asked: (self.id.boot, self.id.number),
            attempt,
            answer: GroupAnswer::Waits,
        };
        let resolved = self.request.as_ref();
        let resolved = resolved.filter(|_| is_resolved && !self.nature.is_write);
        let body = resolved.map(Request::encode).unwrap_or_default();
        around.out.send(self.from.clone(), message, body);
    }

    pub(super) fn refuse(self, text: &str, around: &mut Around<'_>) {
        let text = text.to_owned();
        self.answer(GroupAnswer::Refused { text }, Bytes::new(), around);
    }

    pub(super) fn ask_elsewhere(self, around: &mut Around<'_>) {
        let leader = None;
        self.answer(GroupAnswer::NotLeader { leader }, Bytes::new(), around);
    }
}

impl Replica {
    /// A node asks for commands to be carried out.
    pub(crate) fn ask(
        &mut self,
        from: NodeName,
        (id, attempt): (CommandId, u64),
        part: Option<(u16, u16)>,
        body: Bytes,
        around: &mut Around<'_>,
    ) {
        let known = self.asked.iter_mut().find(|(_, asked)| asked.is(&id));
        if let Some((request, known)) = known {
            // It is under way, and will be answered.
            known.attempt = known.attempt.max(attempt);
            let waiting = self.ahead.as_mut().map(|ahead| &mut ahead.waiting);
            let is_blocked = waiting.is_some_and(|it| it.heard(around.now, *request));
            known.acknowledge(attempt, is_blocked, around);
            if is_blocked && around.fault != Fault::BlockedStayWithOldLeader {
                // A quiesced leader would not notice that it has lost its majority.
                let request = RequestId(0);
                self.take(around.now, Event::Read { request });
            }
            return;
        }
        let request = Request::decode(body);
        self.commands += request.as_ref().map_or(0, |it| it.commands.len() as u64);
        let nature = request.as_ref().map(Request::nature).unwrap_or_default();
        let is_soon_done = |it: &&Request| it.waits_ms.is_none() && !nature.is_long;
        let soon_done = request.as_ref().filter(|_| nature.is_logged);
        let soon_done = soon_done.filter(is_soon_done);
        let writes = soon_done.map_or(0, |it| it.commands.len());
        let asked = Asked {
            from,
            id,
            attempt,
            part,
            request,
            nature,
            replies: None,
            writes,
        };
        if asked.request.is_none() {
            return asked.refuse("ERR a damaged request", around);
        } else if self.has_ended {
            return asked.ask_elsewhere(around);
        } else if nature.is_stale {
            return self.answer_stale(asked, around);
        } else if self.waits_for_others(around.now) {
            return asked.answer(GroupAnswer::Busy, Bytes::new(), around);
        }
        if nature.is_logged && self.leads() {
            let waits = self.ahead.as_ref().is_some_and(|it| it.wave.waits());
            if writes == 0 || !waits {
                return self.log(asked, around);
            }
            let request = self.note(asked);
            if let Some(ahead) = &mut self.ahead {
                ahead.wave.add(request, writes);
            }
            return;
        }
        // Who does not lead says who does; a new leader answers once it knows all that was committed.
        let request = self.note(asked);
        self.take(around.now, Event::Read { request });
    }

    pub(super) fn note(&mut self, asked: Asked) -> RequestId {
        self.next_request += 1;
        let request = RequestId(self.next_request);
        self.asked.insert(request, asked);
        request
    }

    /// This replica leads, and has applied all that was acknowledged before the request came.
    pub(super) fn may_serve(&mut self, request: RequestId, around: &mut Around<'_>) {
        let Some(mut asked) = self.asked.remove(&request) else {
            return;
        };
        let Some(mut reads) = asked.request.take_if(|_| !asked.nature.is_logged) else {
            return self.log(asked, around);
        };
        if let Some(answer) = Replica::misses(&self.state.shard, Some(&reads), asked.part) {
            return asked.answer(answer, Bytes::new(), around);
        }
        if let Some(wanted) = reads.machine() {
            return self.answer_about_machine(asked, &wanted, around);
        }
        let Applied {
            index,
            keys,
            last_id,
            ..
        } = self.state.applied;
        let setting = Setting {
            slots: (self.state.shard.first, self.state.shard.end),
            ..self.setting((index, keys, last_id), around)
        };
        self.judge(&mut reads, setting.now_ms);
        let table = self.state.table();
        match evaluate(&reads, &[&self.state.fresh], &table, setting, None) {
            // `$` of XREAD is resolved here: after the read barrier and on committed state.
            Ok(read) if read.is_nothing && reads.waits_ms.is_some() => {
                if let Some(args) = read.next_args {
                    reads.commands = vec![args];
                }
                asked.request = Some(reads);
                asked.acknowledge(asked.attempt, true, around);
                self.log(asked, around);
            }
            // Another leader's clock could bring back what this one has seen as ended: first the log is to have its time.
            Ok(read) if read.ended_ms > Some(self.state.applied.time_ms) => {
                asked.request = Some(reads);
                self.log(asked, around);
            }
            Ok(read) => asked.answer(GroupAnswer::Done, read.outcome.replies, around),
            Err(text) => asked.refuse(&text, around),
        }
    }

    /// Decides which conditions of a request hold.
    pub(super) fn judge(&self, request: &mut Request, now_ms: u64) {
        request.judge(|token, keys| {
            let ahead = self.ahead.as_ref();
            let group = (self.of.number, self.of.generation);
            ahead.is_none_or(|it| have_changed(&it.changed, group, now_ms, token, keys))
        });
    }

    /// `seen`: the last entry whose writes are seen, how many keys there are then, and the last id.
    pub(super) fn setting(&mut self, seen: (u64, i64, u64), around: &Around<'_>) -> Setting {
        let (index, keys, last_id) = seen;
        self.seed = self.seed.wrapping_mul(6_364_136_223_846_793_005) + 1;
        Setting {
            now_ms: self.group.log_time_ms(around.now),
            seed: self.seed,
            last_id,
            keys,
            limits: around.limits,
            classes: around.classes,
            group: (self.of.number, self.of.generation),
            index,
            slots: self.slots_ahead(),
            may_split: around
                .listed
                .iter()
                .any(|it| it.group == self.of && it.policy.most() > 1),
        }
    }

    /// Evaluates commands and appends what came out, behind those that are evaluated apart.
    fn log(&mut self, mut asked: Asked, around: &mut Around<'_>) {
        match self.state.sessions.look(&asked.id) {
            Standing::Open => {}
            _ if around.fault == Fault::SessionForgotten => {}
            Standing::Done(replies) => return asked.answer(GroupAnswer::Done, replies, around),
            // Nobody waits for it any more.
            Standing::Closed => return,
        }
        let shard = self.ahead.as_ref().map(|ahead| &ahead.shard);
        let misses = |shard| Replica::misses(shard, asked.request.as_ref(), asked.part);
        if let Some(answer) = shard.and_then(misses) {
            return asked.answer(answer, Bytes::new(), around);
        }
        if let Some(wanted) = asked.request.as_ref().and_then(Request::machine) {
            // The effect of a custom command is unknown before it is applied.
            if let Some(rejection) = self.space.rejection() {
                return asked.answer(rejection, Bytes::new(), around);
            }
            return self.take_command(asked, wanted, around);
        }
        let is_busy = self.ahead.as_ref().is_some_and(|it| it.apart.is_busy());
        if asked.nature.is_long
            && !is_busy
            && let Some(evaluated) = self.evaluate_here(&mut asked, around)
        {
            self.end_with(asked, Some(evaluated), around);
            return self.serve_waiting(around);
        }
        if asked.nature.is_long || is_busy {
            let request = self.note(asked);
            match &mut self.ahead {
                Some(ahead) => ahead.apart.push(request),
                None => return self.refused(request, Refusal::NotLeader { leader: None }, around),
            }
            return self.go_on(around);
        }
        self.log_now(asked, around);
        self.serve_waiting(around);
    }

    /// Logs the requests that have waited for each other, if they have waited enough.
    pub(super) fn log_wave(&mut self, around: &mut Around<'_>) {
        let Some(ahead) = &mut self.ahead else {
            return;
        };
        for request in ahead.wave.take(around.now) {
            if let Some(asked) = self.asked.remove(&request) {
                self.log(asked, around);
            }
        }
    }

    pub(super) fn log_now(&mut self, mut asked: Asked, around: &mut Around<'_>) {
        let evaluated = match &mut asked.request {
            Some(request) => self.evaluate(request, None, around),
            None => return,
        };
        self.end_with(asked, evaluated, around);
    }

    /// Appends what came of a request, or says why nothing did; none: this replica does not lead.
    fn end_with(
        &mut self,
        asked: Asked,
        evaluated: Option<Result<Evaluated, String>>,
        around: &mut Around<'_>,
    ) {
        match evaluated {
            Some(Ok(evaluated)) => {
                self.append(asked, evaluated, around);
            }
            Some(Err(text)) => asked.refuse(&text, around),
            None => asked.ask_elsewhere(around),
        }
    }

    /// Appends what came of a request; false: it cannot be appended. A request that waits and found nothing goes on waiting.
    pub(super) fn append(
        &mut self,
        asked: Asked,
        mut evaluated: Evaluated,
        around: &mut Around<'_>,
    ) -> bool {
        let request = asked.request.as_ref().filter(|_| evaluated.is_nothing);
        if let Some((keys, waits_ms)) = request.and_then(Request::waits_for) {
            let request = self.note(asked);
            if let Some(ahead) = &mut self.ahead {
                ahead.waiting.add(around.now, request, keys, waits_ms);
            }
            return true;
        }
        if let Some(rejection) = self.space.rejection().filter(|_| evaluated.adds_data) {
            asked.answer(rejection, Bytes::new(), around);
            return false;
        }
        let index = self.propose(asked, &mut evaluated.outcome, around);
        let Some((index, ahead)) = index.zip(self.ahead.as_mut()) else {
            return false;
        };
        ahead.has_appended(index, evaluated);
        true
    }

    /// Proposes the outcome of a request, whose reply is sent on commit. Returns the index of the
    /// entry; `None` if it was not appended.
    pub(super) fn propose(
        &mut self,
        mut asked: Asked,
        outcome: &mut Outcome,
        around: &mut Around<'_>,
    ) -> Option<u64> {
        asked.request = None;
        // A write is recorded in its session even if it changed nothing, because a delayed
        // duplicate could change something. A read may run twice, so its reply stays out of the log.
        let id = (asked.nature.is_write || outcome.changes()).then(|| asked.id.clone());
        if id.is_none() {
            asked.replies = Some(std::mem::take(&mut outcome.replies));
        }
        let body = outcome.encode();
        let request = self.note(asked);
        let proposal = Proposal::Command { id, body };
        let before = self.group.last();
        self.take(around.now, Event::Propose { request, proposal });
        Some(self.group.last()).filter(|index| *index > before)
    }

    /// None: this replica does not lead.
    pub(super) fn evaluate(
        &mut self,
        request: &mut Request,
        scripts: Option<&mut Scripts>,
        around: &Around<'_>,
    ) -> Option<Result<Evaluated, String>> {
        let ahead = self.ahead.as_mut()?;
        // Whoever appends what came out gives them back.
        let blocks = std::mem::take(&mut ahead.blocks);
        let above = &ahead.above;
        let seen = (self.group.last(), above.keys, above.last_id);
        let setting = self.setting(seen, around);
        self.judge(request, setting.now_ms);
        let layers = [&self.ahead.as_ref()?.above.layer, &self.state.fresh];
        let table = self.state.table();
        let evaluated = evaluate_knowing(request, &layers, &table, setting, scripts, blocks);
        Some(evaluated)
    }

    /// The machine ends a request without success.
    pub(super) fn refused(&mut self, request: RequestId, why: Refusal, around: &mut Around<'_>) {
        let Some(asked) = self.asked.remove(&request) else {
            return;
        };
        let name = |leader: ReplicaId| leader.site.node;
        let answer = match why {
            Refusal::NotLeader { leader } => GroupAnswer::NotLeader {
                leader: leader.map(name),
            },
            Refusal::Busy => GroupAnswer::Busy,
            Refusal::Unsure => GroupAnswer::Unsure,
        };
        asked.answer(answer, Bytes::new(), around);
    }

    /// This replica is over.
    pub(super) fn refuse_all(&mut self, around: &mut Around<'_>) {
        for (_, asked) in std::mem::take(&mut self.asked) {
            asked.answer(GroupAnswer::Unsure, Bytes::new(), around);
        }
    }
}
