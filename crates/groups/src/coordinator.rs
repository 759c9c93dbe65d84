//! Sends clients' commands to a group's leader, and repeats them until one answers.
//!
//! A command keeps its number however often it is sent, so it is carried out once. Only when its time is up, and somebody
//! may have it in the log, is its client told that nothing is known.
//!
//! What is about all keys of several shards is asked in parts, one of each.

mod outage;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_messages::groups::{Elsewhere, GroupAnswer, GroupMessage};
use rkv_raft::{CommandId, Fault, GroupId, Site};
use rkv_ring::NodeName;
use rkv_ring::slot::SLOTS;

use crate::company::{Asking, Company, take_replies};
use crate::event::{AskId, Effect, Failure, View};
use crate::groups::Identity;
use crate::outbox::Outbox;
use crate::reach::{CROSSES_SLOTS, Reach};
use crate::request::{Parcel, Request};
use crate::routes::Routes;
use crate::spanning;
use outage::Outage;

/// Who is asked and does not answer is asked again, or somebody else.
pub(crate) const ANSWER_MS: u64 = 1_000;
/// Who says that a request waits there is asked again after this, in case that it does not any more.
const WAITS_MS: u64 = 2_000;
/// So much longer a request may take that runs a script.
const SCRIPT_MS: u64 = 5_000;
/// During an election the members are asked in turn.
const TURN_MS: u64 = 25;
/// The same for a probe, which no client waits for.
const PROBE_TURN_MS: u64 = 250;
/// How often the ring is asked to list a group.
const BEGIN_MS: u64 = 500;

/// The requests of this node's clients.
pub(crate) struct Coordinator {
    life: NodeName,
    boot: u64,
    last: u64,
    /// What came since it was looked at last.
    young: Vec<Asking>,
    open: BTreeMap<u64, Open>,
    /// When each is looked at next.
    dues: BTreeSet<(u64, u64)>,
    leaders: BTreeMap<GroupId, NodeName>,
    routes: Routes,
    /// When the ring was last asked to list a group.
    begun_at: BTreeMap<String, u64>,
    ended: Vec<Effect>,
    /// Numbers of sessions for requests that wait, free to be used again.
    free_lanes: BTreeSet<u32>,
    lanes: u32,
    /// Writes are refused.
    holds_writes: bool,
    outages: BTreeMap<GroupId, Outage>,
    /// See [`Coordinator::take_silent`].
    silent: BTreeSet<NodeName>,
    fault: Fault,
}

struct Open {
    ask: AskId,
    keyspace: String,
    body: Bytes,
    is_write: bool,
    until_ms: u64,
    due: u64,
    /// Who was asked last, and has not answered.
    at: Option<NodeName>,
    /// Of which group.
    group: Option<GroupId>,
    /// Whom somebody has named as the leader since.
    named: Option<NodeName>,
    tries: usize,
    /// Whether somebody was asked before who has not said that nothing was appended.
    is_unsure: bool,
    /// Whether an unanswered attempt went to another node than the latest one.
    has_moved: bool,
    /// What the lack of a reply to the latest attempt means.
    silence: Silence,
    /// The group whose leader this request looks for, if it is a probe and has no client.
    probes: Option<GroupId>,
    /// A request that waits has a session of its own: in that of the others it would hold up what may be forgotten.
    waits: Option<Waits>,
    /// It may run for seconds.
    is_script: bool,
    /// The last node that failed while it had the request.
    lost_leader: Option<NodeName>,
    /// Any replica may answer it, the nearest first.
    is_stale: bool,
    /// What it is about, once that matters.
    reach: Option<Reach>,
    /// It is a part of this request, for these slots.
    part_of: Option<(u64, (u16, u16))>,
    /// Its parts, and their replies.
    parts: BTreeMap<u64, Option<Bytes>>,
    /// Whose requests these are, if several clients asked at once.
    company: Vec<Asking>,
}

/// The meaning of a timeout of one attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Silence {
    /// The request blocks or runs long, so the same node is polled. A live leader acknowledges that.
    Expected,
    /// The node or the link to it has failed.
    Failure,
}

/// Whom a request is for.
enum Way {
    /// This group, for these slots if it is about all keys there.
    To(GroupId, Option<(u16, u16)>),
    /// All shards, each with its slots.
    Parts(Vec<(u16, u16)>),
    /// Keys of several shards.
    Crosses,
    /// The ring lists no group.
    Unlisted,
}

#[derive(Debug, Clone, Copy)]
struct Waits {
    lane: u32,
    until_ms: u64,
}

impl Open {
    /// Whether it may be in a log.
    fn may_be_logged(&self) -> bool {
        self.is_unsure || self.at.is_some()
    }

    /// Who was asked last will not answer, or does not know either.
    fn give_up(&mut self) -> Option<NodeName> {
        let at = self.at.take();
        self.is_unsure |= at.is_some();
        at
    }

    /// Returns the pause before the next attempt while no leader is known.
    fn turn_ms(&self) -> u64 {
        self.probes.map_or(TURN_MS, |_| PROBE_TURN_MS)
    }

    /// Whether its leader may well be silent.
    fn is_patient(&self) -> bool {
        self.waits.is_some() || self.is_script
    }
}

impl Coordinator {
    pub(crate) fn new(identity: &Identity, fault: Fault) -> Coordinator {
        Coordinator {
            life: identity.life.clone(),
            boot: identity.boot,
            last: 0,
            young: Vec::new(),
            open: BTreeMap::new(),
            dues: BTreeSet::new(),
            leaders: BTreeMap::new(),
            routes: Routes::default(),
            begun_at: BTreeMap::new(),
            ended: Vec::new(),
            free_lanes: BTreeSet::new(),
            lanes: 0,
            holds_writes: false,
            outages: BTreeMap::new(),
            silent: BTreeSet::new(),
            fault,
        }
    }

    /// Refuses writes from now on, or takes them again.
    pub(crate) fn hold_writes(&mut self, hold: bool) {
        self.holds_writes = hold;
    }

    /// Returns the nodes that left a request unanswered since the last call.
    pub(crate) fn take_silent(&mut self) -> BTreeSet<NodeName> {
        std::mem::take(&mut self.silent)
    }

    pub(crate) fn due(&self) -> Option<u64> {
        let due = self.dues.first().map(|(due, _)| *due);
        let young = (!self.young.is_empty()).then_some(0);
        young.or(due)
    }

    pub(crate) fn ask(&mut self, asking: Asking) {
        self.young.push(asking);
    }

    /// Begins with what came. Where a keyspace has several groups each client's request finds its own.
    fn begin_young(&mut self, now: u64, view: Option<&View>) {
        let mut young = std::mem::take(&mut self.young);
        let mut last: Option<(&str, bool)> = None;
        for Asking {
            keyspace, request, ..
        } in &mut young
        {
            let is_one = match last {
                Some((name, is_one)) if name == keyspace => is_one,
                _ => view.is_some_and(|view| self.routes.only(view, keyspace).is_some()),
            };
            request.is_alone |= !is_one;
            last = Some((keyspace, is_one));
        }
        for company in Company::of(young) {
            let request = company.request();
            self.begin(now, request, company.all);
        }
    }

    /// Begins a request, of one client or of several.
    fn begin(&mut self, now: u64, request: Parcel, mut company: Vec<Asking>) {
        let until_ms = company.iter().map(|it| it.until_ms).min();
        let Some((first, until_ms)) = company.first().cloned().zip(until_ms) else {
            return;
        };
        let (ask, keyspace) = (first.ask, first.keyspace);
        if company.len() == 1 {
            company.clear();
        }
        // A script has its own time, and says when that is up.
        let until_ms = match request.is_long {
            true => until_ms.saturating_add(SCRIPT_MS),
            false => until_ms,
        };
        self.last += 1;
        self.dues.insert((now, self.last));
        let waits = request.waits_ms.map(|waits_ms| Waits {
            lane: self.free_lanes.pop_first().unwrap_or_else(|| {
                self.lanes += 1;
                self.lanes
            }),
            until_ms: now.saturating_add(waits_ms),
        });
        let open = Open {
            ask,
            keyspace,
            body: request.body,
            is_write: request.is_write,
            until_ms,
            due: now,
            at: None,
            group: None,
            named: None,
            tries: 0,
            is_unsure: false,
            has_moved: false,
            silence: Silence::Failure,
            probes: None,
            waits,
            is_script: request.is_long,
            lost_leader: None,
            is_stale: request.is_stale,
            reach: None,
            part_of: None,
            parts: BTreeMap::new(),
            company,
        };
        self.open.insert(self.last, open);
    }

    /// The ring may know all that groups have said of themselves.
    pub(crate) fn sees_another_ring(&mut self) {
        self.routes.forget();
    }

    fn wake(&mut self, number: u64, due: u64) {
        if let Some(open) = self.open.get_mut(&number) {
            self.dues.remove(&(open.due, number));
            open.due = due.min(open.until_ms);
            self.dues.insert((open.due, number));
        }
    }

    fn end(&mut self, number: u64, result: Result<Bytes, Failure>) {
        let Some(open) = self.remove(number) else {
            return;
        };
        if open.probes.is_some() {
            return;
        } else if let Some((whole, _)) = open.part_of {
            return self.part_ended(whole, number, result);
        } else if !open.company.is_empty() {
            return self.company_ended(open.company, result);
        }
        let ask = open.ask;
        self.ended.push(Effect::Answer { ask, result });
    }

    /// Each client gets the replies to its own commands.
    fn company_ended(&mut self, company: Vec<Asking>, result: Result<Bytes, Failure>) {
        let mut replies = match result {
            Err(Failure::Refused(_)) => {
                // What refuses one is no reason to refuse the others.
                let again = company.into_iter();
                return again.for_each(|it| self.begin(0, it.request.clone(), vec![it]));
            }
            other => other,
        };
        let last = company.last().map(|last| last.ask);
        for Asking { ask, request, .. } in company {
            let result = match &mut replies {
                // What scripts have published stands behind all replies. It names none of them, so anybody may take it.
                Ok(replies) if last == Some(ask) => Ok(std::mem::take(replies)),
                Ok(replies) => Ok(take_replies(replies, request.commands)),
                Err(failure) => Err(failure.clone()),
            };
            self.ended.push(Effect::Answer { ask, result });
        }
    }

    fn remove(&mut self, number: u64) -> Option<Open> {
        let open = self.open.remove(&number)?;
        self.dues.remove(&(open.due, number));
        self.free_lanes.extend(open.waits.map(|waits| waits.lane));
        for part in open.parts.keys() {
            self.remove(*part);
        }
        Some(open)
    }

    fn part_ended(&mut self, whole: u64, part: u64, result: Result<Bytes, Failure>) {
        let Some(open) = self.open.get_mut(&whole) else {
            return;
        };
        match result {
            Ok(body) => {
                open.parts.insert(part, Some(body));
                let parts: Option<Vec<Bytes>> = open.parts.values().cloned().collect();
                let request = Request::decode(open.body.clone());
                if let Some((parts, request)) = parts.zip(request) {
                    let body = spanning::together(&request, &parts, whole);
                    self.end(whole, Ok(body));
                }
            }
            // Others may have been carried out.
            Err(Failure::NoLeader) if open.is_write => self.end(whole, Err(Failure::Unknown)),
            Err(failure) => self.end(whole, Err(failure)),
        }
    }

    /// Shards are others than was thought: all parts are asked anew.
    fn part_anew(&mut self, now: u64, whole: u64) {
        let parts = self.open.get_mut(&whole);
        let parts = parts.map(|open| std::mem::take(&mut open.parts));
        for part in parts.unwrap_or_default().into_keys() {
            self.remove(part);
        }
        self.wake(whole, now + TURN_MS);
    }

    /// A node answers.
    pub(crate) fn answered(
        &mut self,
        now: u64,
        from: &NodeName,
        ((boot, number), attempt): ((u64, u64), u64),
        answer: GroupAnswer,
        body: Bytes,
    ) {
        let open = self.open.get_mut(&number).filter(|_| boot == self.boot);
        let Some(open) = open else {
            return;
        };
        let is_latest = open.tries as u64 == attempt;
        let (group, turn_ms) = (open.group.filter(|_| !open.is_stale), open.turn_ms());
        let has_no_leader = matches!(answer, GroupAnswer::NotLeader { .. } | GroupAnswer::Unsure);
        match answer {
            // A leader of an older version does not record that a blocked request timed out, so a
            // later attempt could still take an element.
            GroupAnswer::Done if open.waits.is_some() && !is_latest => {}
            GroupAnswer::Done => self.end(number, Ok(body)),
            // That nothing came of an earlier attempt says nothing of this one.
            _ if !is_latest || open.at.is_none() => {}
            // A rejection is not logged, so it says nothing about an attempt at another node.
            GroupAnswer::Refused { .. } if open.is_write && open.has_moved => {
                self.end(number, Err(Failure::Unknown));
            }
            GroupAnswer::Refused { text } => self.end(number, Err(Failure::Refused(text))),
            GroupAnswer::Waits => {
                open.silence = Silence::Expected;
                if open.waits.is_some() && !body.is_empty() {
                    open.body = body;
                }
                self.wake(number, now + WAITS_MS);
            }
            GroupAnswer::Unsure => {
                open.give_up();
                self.wake(number, now + turn_ms);
            }
            GroupAnswer::WrongShard { slots, others } => {
                open.at = None;
                let (part_of, is_looping) = (open.part_of, open.tries % 4 == 0);
                if let Some(group) = open.group {
                    let nodes = vec![from.clone()];
                    let of = Elsewhere {
                        slots,
                        group,
                        nodes,
                    };
                    self.routes.learn(of, others);
                }
                match part_of {
                    Some((whole, _)) => self.part_anew(now, whole),
                    None if is_looping => self.wake(number, now + TURN_MS),
                    None => self.wake(number, now),
                }
            }
            GroupAnswer::Busy => {
                open.at = None;
                self.wake(number, now + TURN_MS);
            }
            GroupAnswer::NotLeader { leader } => {
                open.at = None;
                // Two that name each other are not asked without end.
                let is_news = leader.as_ref().is_some_and(|leader| leader != from);
                let pause = if is_news && open.tries % 4 != 0 {
                    0
                } else {
                    turn_ms
                };
                self.leaders.retain(|_, known| known != from);
                open.named = leader.filter(|_| is_news);
                self.wake(number, now + pause);
            }
        }
        match group.filter(|_| is_latest) {
            Some(group) if has_no_leader => self.suspect(now, group),
            Some(group) => self.end_outage(group),
            None => {}
        }
    }

    /// The ring cannot list the group of this keyspace.
    pub(crate) fn cannot_begin(&mut self, keyspace: &str, text: &str) {
        let waits = |open: &Open| open.keyspace == keyspace && !open.may_be_logged();
        let waiting = self.open.iter().filter(|(_, open)| waits(open));
        let waiting: Vec<u64> = waiting.map(|(number, _)| *number).collect();
        for number in waiting {
            self.end(number, Err(Failure::Refused(text.to_owned())));
        }
    }

    /// The client of a request is gone.
    pub(crate) fn forget(&mut self, ask: AskId, out: &mut Outbox) {
        let mut blocked = self.open.iter().filter(|(_, open)| open.waits.is_some());
        let Some((&number, _)) = blocked.find(|(_, open)| open.ask == ask) else {
            return;
        };
        self.cancel_at_leader(number, out);
        let text = "ERR the client is gone".to_owned();
        self.end(number, Err(Failure::Refused(text)));
    }

    /// Asks the node that has a blocked request to drop it.
    fn cancel_at_leader(&self, number: u64, out: &mut Outbox) {
        let open = &self.open[&number];
        if let Some((group, node)) = open.group.zip(open.at.clone()) {
            let id = self.id(number, open.waits);
            out.send(node, GroupMessage::Forget { group, id }, Bytes::new());
        }
    }

    fn id(&self, number: u64, waits: Option<Waits>) -> CommandId {
        let (node, lowest_open) = match waits {
            Some(Waits { lane, .. }) => (format!("{}~{lane}", self.life).as_str().into(), number),
            None => {
                let is_in_session = |open: &Open| open.waits.is_none() && open.probes.is_none();
                let mut open = self.open.iter().filter(|(_, open)| is_in_session(open));
                let lowest = open.next().map_or(number, |(number, _)| *number);
                (self.life.clone(), lowest)
            }
        };
        CommandId {
            node,
            boot: self.boot,
            number,
            lowest_open,
        }
    }

    /// Whom this node asks for what the group serves.
    pub(crate) fn leader(&self, group: GroupId) -> Option<&NodeName> {
        self.leaders.get(&group)
    }

    /// What was asked of this node is asked elsewhere. A script is so once: should it be what brings its leaders down, a third node
    /// is spared.
    pub(crate) fn is_down(&mut self, now: u64, node: &NodeName) {
        self.leaders.retain(|_, leader| leader != node);
        let there = self.open.iter_mut();
        let there = there.filter(|(_, open)| open.at.as_ref() == Some(node));
        let there = there.map(|(number, open)| {
            open.give_up();
            let lost = open.lost_leader.replace(node.clone());
            let had_lost_one = lost.is_some_and(|lost| lost != *node);
            (*number, open.is_script && open.is_write && had_lost_one)
        });
        for (number, is_over) in there.collect::<Vec<(u64, bool)>>() {
            match is_over {
                true => self.end(number, Err(Failure::Unknown)),
                false => self.wake(number, now),
            }
        }
    }

    /// Sends what is to be sent, and ends what is over.
    pub(crate) fn settle(
        &mut self,
        now: u64,
        view: Option<&View>,
        me: &Site,
        out: &mut Outbox,
        effects: &mut Vec<Effect>,
    ) {
        if !self.young.is_empty() {
            self.begin_young(now, view);
        }
        while let Some((_, number)) = self.dues.first().filter(|(due, _)| *due <= now) {
            let number = *number;
            let open = &self.open[&number];
            if now >= open.until_ms {
                let failure = match open.is_write && open.may_be_logged() {
                    true => Failure::Unknown,
                    false => Failure::NoLeader,
                };
                self.end(number, Err(failure));
                continue;
            }
            if self.holds_writes && open.is_write {
                let failure = match open.may_be_logged() {
                    false => Failure::Refused(held(&open.keyspace)),
                    true => Failure::Unknown,
                };
                self.end(number, Err(failure));
                continue;
            }
            let Some(view) = view else {
                self.wake(number, now + TURN_MS);
                continue;
            };
            match self.way(view, number) {
                Way::To(group, _) if self.fail_in_outage(now, number, group, out) => {}
                Way::To(group, part) => self.send(now, number, (group, part), view, me, out),
                Way::Parts(parts) => self.ask_parts(now, number, parts),
                Way::Crosses => {
                    let text = CROSSES_SLOTS.to_owned();
                    self.end(number, Err(Failure::Refused(text)));
                }
                Way::Unlisted => self.have_listed(now, number, me),
            }
        }
        effects.append(&mut self.ended);
    }

    /// Ends a new or blocked request if its group has long been out of reach. Returns whether it did.
    fn fail_in_outage(&mut self, now: u64, number: u64, group: GroupId, out: &mut Outbox) -> bool {
        let open = &self.open[&number];
        if !self.fails_fast(now, group) || open.probes.is_some() || open.is_stale {
            return false;
        }
        let failure = match (open.tries, open.waits) {
            (0, _) => Failure::NoLeader,
            (_, Some(_)) if self.fault == Fault::BlockedStayWithOldLeader => return false,
            // This closes the client's connection, so that it can move to another node.
            (_, Some(_)) => Failure::Unknown,
            (_, None) => return false,
        };
        self.cancel_at_leader(number, out);
        self.end(number, Err(failure));
        true
    }

    /// Whom a request is for, as far as this node knows.
    fn way(&mut self, view: &View, number: u64) -> Way {
        let Some(open) = self.open.get_mut(&number) else {
            return Way::Unlisted;
        };
        let (routes, keyspace) = (&self.routes, &open.keyspace);
        let find = |slot: u16| routes.find(view, keyspace, slot);
        if let Some(group) = open.probes {
            return Way::To(group, None);
        } else if let Some((_, slots)) = open.part_of {
            let found = find(slots.0);
            return found.map_or(Way::Unlisted, |(group, _)| Way::To(group, Some(slots)));
        } else if let Some(only) = routes.only(view, keyspace) {
            return Way::To(only, None);
        } else if !Routes::is_listed(view, keyspace) {
            return Way::Unlisted;
        }
        let request = || Request::decode(open.body.clone());
        let reach = open.reach;
        let reach = reach.or_else(|| Some(request()?.reach()));
        let reach = reach.unwrap_or(Reach::Anywhere);
        let way = match reach {
            Reach::Anywhere => find(0).map(|(group, _)| Way::To(group, None)),
            Reach::Slots(first, last) => {
                let found = find(first).zip(find(last));
                found.map(|((group, _), (other, _))| match group == other {
                    true => Way::To(group, None),
                    false => Way::Crosses,
                })
            }
            Reach::All if request().is_some_and(|it| it.commands.len() > 1) => Some(Way::Crosses),
            Reach::All => {
                let (mut parts, mut next) = (Vec::new(), 0);
                while let Some((_, (_, end))) = find(next).filter(|_| next < SLOTS) {
                    parts.push((next, end));
                    next = end;
                }
                Some(Way::Parts(parts))
            }
        };
        open.reach = Some(reach);
        way.unwrap_or(Way::Unlisted)
    }

    /// Asks each shard for its part.
    fn ask_parts(&mut self, now: u64, whole: u64, parts: Vec<(u16, u16)>) {
        let Some(open) = self.open.get_mut(&whole) else {
            return;
        };
        // From here on it may be carried out.
        open.is_unsure |= open.is_write;
        let part = |slots| Open {
            ask: open.ask,
            keyspace: open.keyspace.clone(),
            body: open.body.clone(),
            is_write: open.is_write,
            until_ms: open.until_ms,
            due: now,
            at: None,
            group: None,
            named: None,
            tries: 0,
            is_unsure: false,
            has_moved: false,
            silence: Silence::Failure,
            probes: None,
            waits: None,
            is_script: open.is_script,
            lost_leader: None,
            is_stale: open.is_stale,
            reach: None,
            part_of: Some((whole, slots)),
            parts: BTreeMap::new(),
            company: Vec::new(),
        };
        let parts: Vec<Open> = parts.into_iter().map(part).collect();
        for part in parts {
            self.last += 1;
            self.dues.insert((now, self.last));
            self.open.insert(self.last, part);
            if let Some(open) = self.open.get_mut(&whole) {
                open.parts.insert(self.last, None);
            }
        }
        self.wake(whole, u64::MAX);
    }

    fn send(
        &mut self,
        now: u64,
        number: u64,
        (group, part): (GroupId, Option<(u16, u16)>),
        view: &View,
        me: &Site,
        out: &mut Outbox,
    ) {
        let id = self.id(number, self.open[&number].waits);
        let Some(open) = self.open.get_mut(&number) else {
            return;
        };
        let is_patient = open.is_patient();
        let stays = self.fault == Fault::BlockedStayWithOldLeader && is_patient;
        let previous = open.give_up();
        // A silent node may be dead or unreachable before the failure detector has noticed.
        let has_failed = open.silence == Silence::Failure && !stays;
        let silent = previous.clone().filter(|_| has_failed);
        if let Some(silent) = &silent {
            self.leaders.retain(|_, leader| leader != silent);
            self.silent.insert(silent.clone());
            open.lost_leader.get_or_insert_with(|| silent.clone());
        }
        // The node that has the request, the one just named as leader, or the cached leader. If
        // that does not help, all replicas in turn.
        let is_there = |node: &&NodeName| **node == me.node || view.others.contains_key(*node);
        let known = self.leaders.get(&group).filter(is_there).cloned();
        let polled = previous.as_ref().filter(|_| !has_failed && !stays);
        let polled = polled.filter(is_there).cloned();
        let is_poll = polled.is_some();
        let to = polled.or(open.named.take()).or(known);
        let to = to.filter(|_| is_patient || is_poll || open.tries % 4 != 3);
        let to = to.filter(|_| !open.is_stale);
        let to = to.unwrap_or_else(|| {
            let nodes = self.routes.nodes(view, group);
            in_turn((group, nodes), view, me, open.tries, silent.as_ref())
        });
        let is_repeat = previous.as_ref() == Some(&to);
        open.has_moved |= open.is_unsure && (!is_repeat || has_failed);
        open.silence = match is_patient && !is_repeat {
            true => Silence::Expected,
            false => Silence::Failure,
        };
        open.tries += 1;
        open.at = Some(to.clone());
        let attempt = open.tries as u64;
        let message = GroupMessage::Ask {
            group,
            id,
            attempt,
            part,
        };
        open.group = Some(group);
        let body = match open.waits {
            Some(waits) => Request::still_waits(&open.body, waits.until_ms.saturating_sub(now)),
            None => open.body.clone(),
        };
        if !open.is_stale {
            self.leaders.insert(group, to.clone());
            if silent.is_some() {
                self.suspect(now, group);
            }
        }
        // A large request may still be in transit, to the leader or from there to its followers.
        let allowance_ms = rkv_raft::message::transfer_allowance_ms(body.len());
        out.send(to, message, body);
        self.wake(number, now + ANSWER_MS + allowance_ms);
    }

    /// Nothing can be sent before the ring lists the group.
    fn have_listed(&mut self, now: u64, number: u64, me: &Site) {
        let keyspace = self.open[&number].keyspace.clone();
        let begun_at = self.begun_at.get(&keyspace);
        if begun_at.is_none_or(|at| now >= at + BEGIN_MS) {
            self.begun_at.insert(keyspace.clone(), now);
            self.ended.push(Effect::Begin {
                keyspace,
                group: 0,
                over: None,
                store: me.store,
            });
        }
        self.wake(number, now + TURN_MS);
    }
}

fn held(keyspace: &str) -> String {
    format!(
        "TRYAGAIN this node is joining another cluster and takes no writes to keyspace '{keyspace}' until it is a member there or \
         `rkv cluster clear` lets it stay"
    )
}

/// This node if it may have a replica, and the others that may and are up; not who was silent.
fn in_turn(
    (group, row): (GroupId, &[NodeName]),
    view: &View,
    me: &Site,
    tries: usize,
    silent: Option<&NodeName>,
) -> NodeName {
    let is_up = |node: &&NodeName| {
        let is_up = **node == me.node || view.others.get(*node) == Some(&true);
        is_up && Some(*node) != silent
    };
    let mut nodes: Vec<&NodeName> = row.iter().filter(is_up).collect();
    nodes.sort_by_key(|node| **node != me.node);
    let founder = || {
        let listed = view.groups.iter().find(|listed| listed.group == group);
        listed.and_then(|listed| Some(&listed.founder.as_ref()?.0))
    };
    match nodes.is_empty() {
        true => founder().unwrap_or(&me.node).clone(),
        false => nodes[tries % nodes.len()].clone(),
    }
}

#[cfg(test)]
mod tests {
    use rkv_raft::StoreId;
    use rkv_resp::Protocol;
    use rkv_ring::ClusterId;

    use super::*;
    use crate::event::tests::view_of;

    fn view() -> View {
        let group = GroupId {
            cluster: ClusterId(1),
            number: 1,
            generation: 1,
        };
        view_of(&[(0, SLOTS, group)])
    }

    /// Takes b for the leader, and has been asked for an INCR that lasts five seconds.
    fn asked() -> Coordinator {
        let identity = Identity {
            node: "a".into(),
            life: "a".into(),
            boot: 1,
            seed: 1,
            may_lack: false,
        };
        let mut coordinator = Coordinator::new(&identity, Fault::None);
        coordinator
            .leaders
            .insert(view().groups[0].group, "b".into());
        let request = Request {
            protocol: Protocol::Resp2,
            commands: vec![vec!["INCR".into(), "a".into()]],
            waits_ms: None,
        };
        ask(&mut coordinator, 1, request, 5_000);
        coordinator
    }

    fn ask(coordinator: &mut Coordinator, number: u64, request: Request, until_ms: u64) {
        coordinator.ask(Asking {
            ask: AskId(number),
            keyspace: "strong".to_owned(),
            request: request.into(),
            until_ms,
        });
    }

    /// Lost without it: one client's error is that of all who asked at the same moment, or some of them are never answered.
    #[test]
    fn who_is_refused_with_others_is_asked_for_alone() {
        let mut coordinator = asked();
        settle(&mut coordinator, 0);
        for number in [2, 3] {
            let request = Request {
                protocol: Protocol::Resp2,
                commands: vec![vec!["INCR".into(), "a".into()]],
                waits_ms: None,
            };
            ask(&mut coordinator, number, request, 5_000);
        }
        assert_eq!(settle(&mut coordinator, 1).len(), 1, "they go together");
        let from = "b".into();
        let text = "ERR too much".to_owned();
        let refused = GroupAnswer::Refused { text };
        coordinator.answered(2, &from, ((1, 2), 1), refused, Bytes::new());
        assert_eq!(settle(&mut coordinator, 2).len(), 2, "now each by itself");
        for number in [3, 4] {
            let asked = ((1, number), 1);
            coordinator.answered(3, &from, asked, GroupAnswer::Done, Bytes::new());
        }
        let answered = settle(&mut coordinator, 3).into_iter();
        let answered = answered.filter_map(|effect| match effect {
            Effect::Answer { ask, result } => Some((ask, result)),
            _ => None,
        });
        let expected = [2, 3].map(|number| (AskId(number), Ok(Bytes::new())));
        assert!(answered.eq(expected));
    }

    fn settle(coordinator: &mut Coordinator, now: u64) -> Vec<Effect> {
        let me = Site {
            node: "a".into(),
            store: StoreId(1),
        };
        let (view, mut out, mut effects) = (view(), Outbox::default(), Vec::new());
        coordinator.settle(now, Some(&view), &me, &mut out, &mut effects);
        out.post(&me.node, Some(&view), &mut effects, &mut Default::default());
        effects
    }

    /// Lost without it: a request is sent to a dead leader until its time is up, while the others have elected another one.
    #[test]
    fn who_is_silent_is_not_asked_again_at_once() {
        let mut coordinator = asked();
        let effects = [0, ANSWER_MS].map(|now| settle(&mut coordinator, now));
        let to = |effect| match effect {
            Effect::Send { to, .. } => Some(to),
            _ => None,
        };
        let asked: Vec<NodeName> = effects.into_iter().flatten().filter_map(to).collect();
        assert_eq!(asked, ["b".into(), "c".into()]);
    }

    /// Lost without it: when a leader has left the cluster, each node's next request waits a second for it.
    #[test]
    fn who_has_left_is_not_asked() {
        let mut coordinator = asked();
        let group = view().groups[0].group;
        coordinator.leaders.insert(group, "gone".into());
        let effects = settle(&mut coordinator, 0);
        let is_asked =
            |effect: &Effect| matches!(effect, Effect::Send { to, .. } if to.as_str() == "gone");
        assert!(!effects.iter().any(is_asked));
    }

    /// Lost without it: a leader's death ends the connections of all whose scripts it ran, and libraries that send them again have
    /// them carried out twice; or a script that brings nodes down takes one after the other.
    #[test]
    fn a_script_outlives_one_leader() {
        let mut coordinator = asked();
        settle(&mut coordinator, 0);
        let request = Request {
            protocol: Protocol::Resp2,
            commands: vec![
                ["EVAL", "return redis.call('incr', 'a')", "0"]
                    .map(Bytes::from)
                    .into(),
            ],
            waits_ms: None,
        };
        ask(&mut coordinator, 2, request, 5_000);
        let asked = |effects: Vec<Effect>| {
            let to = effects.into_iter().find_map(|effect| match effect {
                Effect::Send { to, .. } => Some(to),
                _ => None,
            });
            to.expect("somebody is asked")
        };
        let first = asked(settle(&mut coordinator, 1));
        coordinator.is_down(2, &first);
        let second = asked(settle(&mut coordinator, 2));
        assert_ne!(first, second);
        coordinator.is_down(3, &second);
        let results = settle(&mut coordinator, 3).into_iter();
        let results = results.filter_map(|effect| match effect {
            Effect::Answer { ask, result } => Some((ask, result)),
            _ => None,
        });
        assert!(results.eq([(AskId(2), Err(Failure::Unknown))]));
    }

    /// Lost without it: a client is told that nothing was carried out, and it was.
    #[test]
    fn what_one_attempt_has_not_logged_another_may_have() {
        let mut coordinator = asked();
        settle(&mut coordinator, 0);
        settle(&mut coordinator, ANSWER_MS);
        for _ in 0..2 {
            let answer = GroupAnswer::NotLeader { leader: None };
            let first = ((1, 1), 1);
            coordinator.answered(ANSWER_MS, &"b".into(), first, answer, Bytes::new());
        }
        let effects = settle(&mut coordinator, 5_000);
        let is_unknown = |effect: &Effect| {
            matches!(
                effect,
                Effect::Answer {
                    result: Err(Failure::Unknown),
                    ..
                }
            )
        };
        assert!(effects.iter().any(is_unknown));
    }

    #[test]
    fn rejection_does_not_settle_an_attempt_at_another_node() {
        let mut coordinator = asked();
        settle(&mut coordinator, 0);
        settle(&mut coordinator, ANSWER_MS);
        let text = "OOM".to_owned();
        let (refused, second) = (GroupAnswer::Refused { text }, ((1, 1), 2));
        coordinator.answered(ANSWER_MS, &"c".into(), second, refused, Bytes::new());
        let effects = settle(&mut coordinator, ANSWER_MS);
        let [Effect::Answer { result, .. }] = &effects[..] else {
            panic!("one reply is expected");
        };
        assert_eq!(*result, Err(Failure::Unknown));
    }

    /// Lost without it: BLPOP is told that nothing came, and the copy of it that is on its way takes a job for nobody.
    #[test]
    fn who_waits_hears_the_latest_attempt_alone() {
        let mut coordinator = asked();
        let request = Request {
            protocol: Protocol::Resp2,
            commands: vec![["BLPOP", "a", "1"].map(Bytes::from).into()],
            waits_ms: Some(1_000),
        };
        ask(&mut coordinator, 2, request, 6_000);
        settle(&mut coordinator, 0);
        settle(&mut coordinator, ANSWER_MS);
        let mut hears = |attempt| {
            let asked = ((1, 2), attempt);
            let from = "b".into();
            coordinator.answered(ANSWER_MS, &from, asked, GroupAnswer::Done, Bytes::new());
            let effects = settle(&mut coordinator, ANSWER_MS);
            let is_over = |effect: &Effect| matches!(effect, Effect::Answer { ask: AskId(2), .. });
            effects.iter().any(is_over)
        };
        assert!(!hears(1));
        assert!(hears(2));
    }
}
