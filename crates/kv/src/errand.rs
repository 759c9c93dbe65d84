//! Brings one command of a service to an owner of its key.

use std::sync::Arc;

use bytes::Bytes;
use rkv_messages::message::{Answer, Command, ServiceId};
use rkv_ring::{NodeName, Partition};

use crate::coordinate::{Question, Reply};
use crate::engine::{Done, Engine};

/// One command on its way to whoever owns a key.
struct Errand {
    service: ServiceId,
    /// The name that an owner must have for the service; `None`: the same as this node.
    name: Option<String>,
    key: Bytes,
    command: Bytes,
    until_ms: u64,
    /// Owners that would not now.
    refused_by: Vec<NodeName>,
    /// What the last of them said.
    refusal: Option<(Partition, Reply)>,
    done: Done<Option<(Partition, Reply)>>,
}

impl Engine {
    /// Sends one command to the first live owner's vnode of a service, with `key` as its body; `None`: no answer. Who has done nothing, being
    /// busy or no owner any more, is passed over for the next, as long as there is time.
    pub fn ask(
        self: &Arc<Self>,
        service: ServiceId,
        key: &[u8],
        command: Bytes,
        timeout_ms: u64,
        done: Done<Option<(Partition, Reply)>>,
    ) {
        self.ask_named((service, None), key, command, timeout_ms, done);
    }

    /// Like [`ask`](Engine::ask), but with a name it skips owners that run another service under
    /// the same number.
    pub fn ask_named(
        self: &Arc<Self>,
        (service, name): (ServiceId, Option<String>),
        key: &[u8],
        command: Bytes,
        timeout_ms: u64,
        done: Done<Option<(Partition, Reply)>>,
    ) {
        self.run_errand(Errand {
            service,
            name,
            key: Bytes::copy_from_slice(key),
            command,
            until_ms: self.now_ms() + timeout_ms,
            refused_by: Vec::new(),
            refusal: None,
            done,
        });
    }

    fn run_errand(self: &Arc<Self>, mut errand: Errand) {
        let (slot, preflist) = self.preflist(&errand.key);
        let timeout_ms = errand.until_ms.saturating_sub(self.now_ms());
        if timeout_ms == 0 {
            return (errand.done)(errand.refusal);
        }
        let view = self.view();
        let mut places = preflist.places.iter();
        let place = places.find(|place| {
            let has_refused = errand.refused_by.contains(&place.node);
            let runs_it = match &errand.name {
                Some(name) => view.offers_named(&place.node, errand.service, name),
                None => view.offers(&place.node, errand.service),
            };
            place.up && !has_refused && runs_it
        });
        let Some(place) = place else {
            if errand.refused_by.is_empty() {
                return (errand.done)(None);
            }
            errand.refused_by.clear();
            return self.run_errand_later(errand);
        };
        let question = Question {
            service: errand.service,
            slot,
            ring: preflist.ring,
            command: Command::Custom(errand.command.clone()),
            body: errand.key.clone(),
            timeout_ms,
        };
        let partition = preflist.partition;
        let engine = Arc::downgrade(self);
        let tell = Box::new(move |reply: Option<Reply>| match reply {
            Some(reply) if matches!(reply.answer, Answer::NotOwner(_) | Answer::Behind(_)) => {
                errand.refusal = Some((partition, reply));
                match engine.upgrade() {
                    Some(engine) => engine.run_errand_later(errand),
                    None => (errand.done)(errand.refusal),
                }
            }
            Some(reply) if matches!(reply.answer, Answer::Busy) => {
                errand.refused_by.push(reply.node.clone());
                errand.refusal = Some((partition, reply));
                match engine.upgrade() {
                    Some(engine) => engine.run_errand(errand),
                    None => (errand.done)(errand.refusal),
                }
            }
            reply => (errand.done)(reply.map(|reply| (partition, reply))),
        });
        self.coordinator()
            .ask(&place.node, question, self.now(), tell);
    }

    /// The ring is changing, or all owners are busy: the errand is tried again at the next tick.
    fn run_errand_later(&self, errand: Errand) {
        self.later(Box::new(move |engine| engine.run_errand(errand)));
    }
}
