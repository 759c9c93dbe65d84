//! Plain commands for a strong keyspace that a client has sent one behind the other: they are asked together, and their replies leave
//! together. So each of a pipeline costs little more than itself.

use std::sync::Arc;
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use rkv_groups::{Bundle, Parcel, Replies};
use rkv_resp::{Label, Reply};
use rkv_types::Spec;

use super::slots::Manner;
use super::stats::Counted;
use super::strong::{is_unanswered, plain};

/// Some of them.
#[derive(Debug)]
pub(super) struct Together {
    pub(super) keyspace: Arc<str>,
    /// That of all their replies.
    pub(super) slot: u64,
    /// How these are sent.
    pub(super) manner: Manner,
    /// When the first was read.
    pub(super) began: Instant,
    labels: Vec<Label>,
    bundle: Bundle,
    /// Others of this slot come behind them: they were refused together.
    goes_on: bool,
}

/// The same once they are asked.
#[derive(Debug)]
pub(super) struct UnderWay {
    pub(super) of: Together,
    pub(super) parcel: Parcel,
}

impl Together {
    /// None yet.
    pub(super) fn new(keyspace: Arc<str>, slot: u64, manner: Manner, began: Instant) -> Together {
        Together {
            keyspace,
            slot,
            manner,
            began,
            labels: Vec::new(),
            bundle: Bundle::new(manner.protocol),
            goes_on: false,
        }
    }

    pub(super) fn add(&mut self, (spec, label): (&Spec, Label), args: &[Bytes]) {
        self.bundle.add(spec, args);
        self.labels.push(label);
    }

    /// How many there are.
    pub(super) fn len(&self) -> usize {
        self.labels.len()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bundle.bytes()
    }

    pub(super) fn begin(mut self) -> UnderWay {
        let parcel = self.bundle.finish();
        UnderWay { of: self, parcel }
    }
}

impl UnderWay {
    /// Both halves, to be asked one after the other: what refuses them together is no reason to refuse each.
    pub(super) fn halves(self) -> [Together; 2] {
        let UnderWay { of, parcel } = self;
        let commands = parcel.to_commands();
        let (first, second) = commands.split_at(commands.len() / 2);
        let half = |commands: &[Vec<Bytes>], goes_on| {
            let mut half = Together::new(of.keyspace.clone(), of.slot, of.manner, of.began);
            half.goes_on = goes_on;
            for args in commands {
                if let Some(row) = plain(args) {
                    half.add(row, args);
                }
            }
            half
        };
        [half(first, true), half(second, of.goes_on)]
    }

    /// What their slot gets: their replies behind those `before` them, or one error for all. None: others come behind them. `us`: how
    /// long they took.
    pub(super) fn reply(
        &self,
        answer: Result<Bytes, String>,
        us: u64,
        before: &mut BytesMut,
        counted: &mut Counted,
    ) -> Option<Reply> {
        let Together {
            labels,
            manner,
            goes_on,
            ..
        } = &self.of;
        let mut count = |label: &Label, reply: &[u8]| {
            let is_error = reply.first() == Some(&b'-');
            if is_error {
                counted.errors += 1;
                let text = String::from_utf8_lossy(&reply[1..]);
                counted.called.failed(text.trim_end());
            }
            counted.called.called(*label, us, is_error);
        };
        match answer {
            Ok(mut replies) if labels.len() == 1 && before.is_empty() && !goes_on => {
                // It may be large, and is not copied then.
                let reply = Replies::take_first(&mut replies).unwrap_or_default();
                count(&labels[0], &reply);
                return Some(Reply::Written(reply));
            }
            Ok(replies) => {
                before.reserve(replies.len());
                for (label, reply) in labels.iter().zip(Replies::each(&replies)) {
                    count(label, reply);
                    before.extend_from_slice(reply);
                }
            }
            Err(text) => {
                let error = Reply::error(text);
                if is_unanswered(&error) {
                    return Some(error);
                }
                for label in labels {
                    let begin = before.len();
                    error.write(manner.protocol, before);
                    count(label, &before[begin..]);
                }
            }
        }
        (!goes_on).then(|| Reply::Written(before.split().freeze()))
    }
}
