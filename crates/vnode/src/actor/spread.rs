//! Brings what a command has written to the other owners, for services whose callers do not do that.
//!
//! The command is answered when every owner that is up has the entry, and a majority of them at least. So whichever owner is asked
//! next knows what was acknowledged. An owner that is away, or falls silent, gets a hint.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, Message, RequestId, Role};
use rkv_ring::{NodeName, RingId, Slot};
use rkv_storage::StoreKey;

use super::commands::{answer, bad_key, failed};
use super::writes::{Due, Then, is_writing};
use super::{Actor, Cx, Effect};
use crate::holding::Write;
use crate::vnode::Merged;

/// An entry on its way to the other owners.
struct Spread {
    key: Bytes,
    value: Bytes,
    /// The ring that they were asked by.
    ring: RingId,
    /// Owners that are to store it; without a request they are asked again.
    waits_for: BTreeMap<NodeName, Option<RequestId>>,
    /// Those that have stored it.
    stored_by: Vec<NodeName>,
    /// How many must have, this one among them.
    needed: usize,
    /// Set when it is stored here.
    due: Option<Due>,
    until_ms: u64,
}

/// All of them, by number.
#[derive(Default)]
pub(super) struct Spreads {
    open: BTreeMap<u64, Spread>,
    last: u64,
}

impl Spreads {
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Takes over those of `other` whose keys are `mine`, and that are stored here. The owners are asked anew.
    pub(super) fn take_over(&mut self, other: &mut Spreads, mine: impl Fn(&Bytes) -> bool) {
        let (taken, left): (BTreeMap<_, _>, BTreeMap<_, _>) = std::mem::take(&mut other.open)
            .into_iter()
            .partition(|(_, spread)| mine(&spread.key));
        other.open = left;
        for spread in taken.into_values().filter(|spread| spread.due.is_some()) {
            self.last += 1;
            self.open.insert(self.last, spread);
        }
    }
}

impl Actor {
    /// Writes an entry here and at the other owners, and answers when they have it.
    pub(super) fn write_everywhere(
        &mut self,
        cx: &Cx<'_>,
        write: Write,
        mut due: Due,
        effects: &mut Vec<Effect>,
    ) {
        if !self.holding.is_place_of(&write.key) {
            return answer(due.to, bad_key(), effects);
        }
        if let Some(refusal) = self.refusal(cx.store, &write) {
            return answer(due.to, failed(&refusal), effects);
        }
        let Some((number, away)) = self.spread(cx, &write, due.until_ms, effects) else {
            return answer(due.to, Answer::Busy, effects);
        };
        due.spread = Some(number);
        self.write_and_answer(cx, write, &away, due, effects);
    }

    /// Sends an entry that is about to be written here to the other owners. Returns the number of its spread, and the owners that
    /// are away and need a hint. `None`: too few are there, and nothing was sent.
    fn spread(
        &mut self,
        cx: &Cx<'_>,
        write: &Write,
        until_ms: u64,
        effects: &mut Vec<Effect>,
    ) -> Option<(u64, Vec<NodeName>)> {
        let others = cx.view.others_of(self.id);
        let majority = usize::from(cx.view.ring().replicas) / 2 + 1;
        let needed = majority.min(others.len() + 1);
        let is_away = |node: &NodeName| cx.view.known(node) == Some(false);
        let (away, there): (Vec<_>, Vec<_>) = others.into_iter().partition(is_away);
        if there.len() + 1 < needed {
            return None;
        }
        self.spreads.last += 1;
        let number = self.spreads.last;
        let spread = Spread {
            key: write.key.clone(),
            value: write.value.clone().unwrap_or_default(),
            ring: cx.view.id(),
            waits_for: there.into_iter().map(|node| (node, None)).collect(),
            stored_by: Vec::new(),
            needed,
            due: None,
            until_ms,
        };
        self.spreads.open.insert(number, spread);
        self.send_spread(cx, number, effects);
        Some((number, away))
    }

    /// Asks the owners that are not asked yet, or no longer.
    fn send_spread(&mut self, cx: &Cx<'_>, number: u64, effects: &mut Vec<Effect>) {
        let Some(spread) = self.spreads.open.get_mut(&number) else {
            return;
        };
        let within_ms = spread.until_ms.saturating_sub(cx.now_ms);
        for (node, asked) in &mut spread.waits_for {
            if asked.is_some() {
                continue;
            }
            let id = self.ids.fresh();
            *asked = Some(id);
            let message = Message::Command {
                id,
                service: self.id.service,
                slot: Slot(StoreKey::slot_of(&spread.key).unwrap_or_default()),
                ring: spread.ring,
                role: Role::Owner,
                within_ms: u32::try_from(within_ms).unwrap_or(u32::MAX),
                command: Command::Repair {
                    key: spread.key.clone(),
                },
                body: spread.value.clone(),
            };
            effects.push(Effect::send(node.clone(), message));
        }
    }

    /// An owner answers; whether it was asked this.
    pub(super) fn spread_answered(
        &mut self,
        cx: &Cx<'_>,
        id: RequestId,
        answer: &Answer,
        effects: &mut Vec<Effect>,
    ) -> bool {
        let found = self.spreads.open.iter_mut().find_map(|(number, spread)| {
            let mut waits_for = spread.waits_for.iter();
            let (node, _) = waits_for.find(|(_, asked)| **asked == Some(id))?;
            Some((*number, node.clone(), spread))
        });
        let Some((number, node, spread)) = found else {
            return false;
        };
        match answer {
            Answer::Stored => {
                spread.waits_for.remove(&node);
                spread.stored_by.push(node);
            }
            Answer::Failed { .. } => {
                spread.waits_for.remove(&node);
                let missing = BTreeMap::from([(spread.key.clone(), vec![node])]);
                self.hint_after_all(cx, missing, effects);
            }
            // Its ring or this one changes, or it has too much to do: at the next tick.
            _ => drop(spread.waits_for.insert(node, None)),
        }
        self.end_spread(number, effects);
        true
    }

    /// Goes by the present ring, and by who is up.
    pub(super) fn run_spreads(&mut self, cx: &Cx<'_>, effects: &mut Vec<Effect>) {
        if self.spreads.is_empty() || is_writing(effects) {
            return;
        }
        let owners = cx.view.others_of(self.id);
        // A step must not write one hint twice: the second would not see the first.
        let mut silent: BTreeMap<Bytes, Vec<NodeName>> = BTreeMap::new();
        for spread in self.spreads.open.values_mut() {
            if spread.ring != cx.view.id() {
                // The owners may be others, and answer only who routes by their ring.
                spread.ring = cx.view.id();
                let waits_for = owners
                    .iter()
                    .filter(|node| !spread.stored_by.contains(node));
                spread.waits_for = waits_for.map(|node| (node.clone(), None)).collect();
            }
            let is_over = spread.until_ms < cx.now_ms;
            let key = &spread.key;
            spread.waits_for.retain(|node, _| {
                let is_silent = is_over || cx.view.known(node) == Some(false);
                if is_silent {
                    let nodes = silent.entry(key.clone()).or_default();
                    nodes.push(node.clone());
                }
                !is_silent
            });
        }
        self.hint_after_all(cx, silent, effects);
        for number in self.spreads.open.keys().copied().collect::<Vec<_>>() {
            self.send_spread(cx, number, effects);
            self.end_spread(number, effects);
        }
        let now_ms = cx.now_ms;
        self.spreads.open.retain(|_, it| it.until_ms >= now_ms);
    }

    /// Owners that have not stored these keys get what is held here when they are back.
    fn hint_after_all(
        &mut self,
        cx: &Cx<'_>,
        missing: BTreeMap<Bytes, Vec<NodeName>>,
        effects: &mut Vec<Effect>,
    ) {
        if !cx.view.owns(self.id.partition) || missing.is_empty() {
            return;
        }
        let hints = missing.iter();
        let hints = hints.filter_map(|(key, nodes)| self.hint_of_key(cx, key, nodes, None).ok());
        let hints: Vec<Write> = hints.collect();
        self.write(cx, hints, false, Then::Nothing, effects);
    }

    /// What was to be answered is stored here. It is said when the others have it too.
    pub(super) fn acknowledge(&mut self, due: Due, effects: &mut Vec<Effect>) {
        let Some(number) = due.spread else {
            return answer(due.to, due.answer, effects);
        };
        // One that is gone has taken too long.
        if let Some(spread) = self.spreads.open.get_mut(&number) {
            spread.due = Some(due);
            self.end_spread(number, effects);
        }
    }

    fn end_spread(&mut self, number: u64, effects: &mut Vec<Effect>) {
        let is_done = |spread: &Spread| spread.due.is_some() && spread.waits_for.is_empty();
        if !self.spreads.open.get(&number).is_some_and(is_done) {
            return;
        }
        let spread = self.spreads.open.remove(&number);
        let Some((spread, due)) = spread.and_then(|mut it| it.due.take().map(|due| (it, due)))
        else {
            return;
        };
        let (stored, needed) = (spread.stored_by.len() + 1, spread.needed);
        let said = match stored >= needed {
            true => due.answer,
            false => Answer::Failed {
                text: format!("{stored} of {needed} owners have stored it"),
                maybe_applied: true,
            },
        };
        answer(due.to, said, effects);
    }

    /// Merges an entry that another owner has written.
    pub(super) fn take_in(
        &mut self,
        cx: &Cx<'_>,
        key: Bytes,
        entry: &Bytes,
        due: Due,
        effects: &mut Vec<Effect>,
    ) {
        // It shares its buffer with others.
        let entry = Bytes::copy_from_slice(entry);
        let held = match self.holding.get(cx.store, &key) {
            Ok(held) => held,
            Err(error) => return answer(due.to, failed(&error), effects),
        };
        match self.vnode.try_merge(held.as_ref(), &entry) {
            Ok(Merged::Changed(merged)) => {
                let write = Write::put(key, merged);
                self.write_and_answer(cx, write, &[], due, effects);
            }
            Ok(Merged::Unchanged) => self.answer_when_held(cx, &key, &[], due, effects),
            Err(text) => {
                let refusal = Answer::Failed {
                    text,
                    maybe_applied: false,
                };
                answer(due.to, refusal, effects);
            }
        }
    }
}
