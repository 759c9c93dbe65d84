//! Plain commands and scripts for a strong keyspace that a client has sent one behind the other: they are asked together, and their
//! replies leave together. So each of a pipeline costs little more than itself.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use rkv_groups::{Bundle, Parcel, Replies};
use rkv_resp::names::Names;
use rkv_resp::{Label, Reply};
use rkv_scripts::sha1_hex;
use rkv_types::Spec;
use smallvec::SmallVec;

use super::slots::Manner;
use super::stats::Counted;
use super::strong::is_unanswered;

/// A command that may be bundled.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Row {
    pub(crate) kind: Kind,
    /// What it is counted as.
    label: Label,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    /// See [`Spec::is_plain`].
    Plain(&'static Spec),
    /// EVAL or EVAL_RO.
    Script,
    /// The same by digest. It is bundled as the command of this name, with the script's text.
    Digest(&'static str),
}

static ROWS: LazyLock<Names<Row>> = LazyLock::new(|| {
    let plain = rkv_types::command::all().filter(|spec| spec.is_plain());
    let plain = plain.map(|spec| (spec.name, Kind::Plain(spec)));
    let scripts = [
        ("eval", Kind::Script),
        ("eval_ro", Kind::Script),
        ("evalsha", Kind::Digest("eval")),
        ("evalsha_ro", Kind::Digest("eval_ro")),
    ];
    Names::new(plain.chain(scripts).filter_map(|(name, kind)| {
        let label = Label::of(&[Bytes::from_static(name.as_bytes())])?;
        Some((name, Row { kind, label }))
    }))
});

impl Row {
    /// That of a command; none: it is not bundled, or has a wrong number of arguments.
    #[inline]
    pub(crate) fn of(args: &[&[u8]]) -> Option<Row> {
        ROWS.find(args.first()?).filter(|row| match row.kind {
            Kind::Plain(spec) => spec.takes(args.len()),
            Kind::Script | Kind::Digest(_) => args.len() >= 3,
        })
    }
}

/// The arguments of a command, wherever they lie.
pub(crate) fn slices(args: &[Bytes]) -> SmallVec<[&[u8]; 8]> {
    args.iter().map(|arg| &arg[..]).collect()
}

/// Some of them.
#[derive(Debug)]
pub(crate) struct Together {
    pub(crate) keyspace: Arc<str>,
    /// That of all their replies.
    pub(crate) slot: u64,
    /// How these are sent.
    pub(crate) manner: Manner,
    /// When the first was read.
    pub(crate) began: Instant,
    labels: SmallVec<[Label; 16]>,
    bundle: Bundle,
    /// Others of this slot come behind them: they were refused together.
    goes_on: bool,
}

/// The same once they are asked.
#[derive(Debug)]
pub(crate) struct UnderWay {
    pub(crate) of: Together,
    pub(crate) parcel: Parcel,
}

impl Together {
    /// None yet.
    pub(crate) fn new(keyspace: Arc<str>, slot: u64, manner: Manner, began: Instant) -> Together {
        Together {
            keyspace,
            slot,
            manner,
            began,
            labels: SmallVec::new(),
            bundle: Bundle::new(manner.protocol),
            goes_on: false,
        }
    }

    pub(crate) fn add(&mut self, row: Row, args: &[&[u8]]) {
        match row.kind {
            Kind::Plain(spec) => self.bundle.add(spec, args),
            Kind::Script | Kind::Digest(_) => self.bundle.add_script(args),
        }
        self.labels.push(row.label);
    }

    /// How many there are.
    pub(crate) fn len(&self) -> usize {
        self.labels.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bundle.bytes()
    }

    pub(crate) fn begin(mut self) -> UnderWay {
        let parcel = self.bundle.finish();
        UnderWay { of: self, parcel }
    }
}

impl UnderWay {
    /// Both halves, to be asked one after the other: what refuses them together is no reason to refuse each.
    pub(crate) fn halves(self) -> [Together; 2] {
        let UnderWay { of, parcel } = self;
        let commands = Vec::from_iter(parcel.to_commands().into_iter().zip(&of.labels));
        let (first, second) = commands.split_at(commands.len() / 2);
        let half = |commands: &[(Vec<Bytes>, &Label)], goes_on| {
            let mut half = Together::new(of.keyspace.clone(), of.slot, of.manner, of.began);
            half.goes_on = goes_on;
            for &(ref args, &label) in commands {
                let args = slices(args);
                if let Some(row) = Row::of(&args) {
                    half.add(Row { label, ..row }, &args);
                }
            }
            half
        };
        [half(first, true), half(second, of.goes_on)]
    }

    /// The commands as their client has sent them.
    pub(crate) fn as_sent(&self) -> Vec<Vec<Bytes>> {
        let mut commands = self.parcel.to_commands();
        for (args, label) in commands.iter_mut().zip(&self.of.labels) {
            if label.text().starts_with("evalsha") {
                (args[0], args[1]) = (label.text().into(), sha1_hex(&args[1]).into());
            }
        }
        commands
    }

    /// What their slot gets: their replies behind those `before` them, or one error for all. None: others come behind them. `us`: how
    /// long they took.
    pub(crate) fn reply(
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
            counted.note_lookup(*label, reply);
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
