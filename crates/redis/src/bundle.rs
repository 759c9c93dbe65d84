//! Batches consecutive pipelined commands and scripts for a strong keyspace.
//!
//! A batch is sent as one request and its replies are written together, which keeps the overhead
//! per command small.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use rkv_groups::{EncodedPipeline, EncodedRequest, Replies};
use rkv_resp::names::Names;
use rkv_resp::{Label, Reply};
use rkv_scripts::sha1_hex;
use rkv_types::Spec;
use smallvec::SmallVec;

use super::reply_queue::ReplyOptions;
use super::stats::TurnStats;
use super::strong::is_unanswered;

/// A command that can be batched.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Batchable {
    pub(crate) kind: Kind,
    /// The label under which statistics count it.
    label: Label,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Kind {
    /// See [`Spec::is_plain`].
    Plain(&'static Spec),
    /// EVAL or EVAL_RO.
    Script,
    /// EVALSHA or EVALSHA_RO. It is batched as the command with this name, with the script's source
    /// in place of the digest.
    Digest(&'static str),
}

static BATCHABLE: LazyLock<Names<Batchable>> = LazyLock::new(|| {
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
        Some((name, Batchable { kind, label }))
    }))
});

impl Batchable {
    /// Looks up a command. `None` if it cannot be batched or has the wrong number of arguments.
    #[inline]
    pub(crate) fn of(args: &[&[u8]]) -> Option<Batchable> {
        BATCHABLE.find(args.first()?).filter(|row| match row.kind {
            Kind::Plain(spec) => spec.takes(args.len()),
            Kind::Script | Kind::Digest(_) => args.len() >= 3,
        })
    }
}

/// Borrows the arguments of a command as byte slices.
pub(crate) fn slices(args: &[Bytes]) -> SmallVec<[&[u8]; 8]> {
    args.iter().map(|arg| &arg[..]).collect()
}

/// Consecutive commands that are sent to the keyspace as one request.
#[derive(Debug)]
pub(crate) struct PipelineBatch {
    pub(crate) keyspace: Arc<str>,
    /// The reply queue entry that all of the commands share.
    pub(crate) slot: u64,
    /// How the replies are sent.
    pub(crate) reply_options: ReplyOptions,
    /// When the first command was read.
    pub(crate) began: Instant,
    labels: SmallVec<[Label; 16]>,
    bundle: EncodedPipeline,
    /// Whether another batch follows for the same reply queue entry, because a rejected batch was
    /// split.
    has_next: bool,
}

/// A batch that has been sent.
#[derive(Debug)]
pub(crate) struct InFlight {
    pub(crate) of: PipelineBatch,
    pub(crate) parcel: EncodedRequest,
}

impl PipelineBatch {
    /// Creates an empty batch.
    pub(crate) fn new(
        keyspace: Arc<str>,
        slot: u64,
        reply_options: ReplyOptions,
        began: Instant,
    ) -> PipelineBatch {
        PipelineBatch {
            keyspace,
            slot,
            reply_options,
            began,
            labels: SmallVec::new(),
            bundle: EncodedPipeline::new(reply_options.protocol),
            has_next: false,
        }
    }

    pub(crate) fn add(&mut self, row: Batchable, args: &[&[u8]]) {
        match row.kind {
            Kind::Plain(spec) => self.bundle.add(spec, args),
            Kind::Script | Kind::Digest(_) => self.bundle.add_script(args),
        }
        self.labels.push(row.label);
    }

    /// Returns the number of commands.
    pub(crate) fn len(&self) -> usize {
        self.labels.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bundle.bytes()
    }

    pub(crate) fn begin(mut self) -> InFlight {
        let parcel = self.bundle.finish();
        InFlight { of: self, parcel }
    }
}

impl InFlight {
    /// Splits a rejected batch into two halves, to be sent in order. The commands may succeed
    /// separately even though the batch was rejected.
    pub(crate) fn halves(self) -> [PipelineBatch; 2] {
        let InFlight { of, parcel } = self;
        let commands = Vec::from_iter(parcel.to_commands().into_iter().zip(&of.labels));
        let (first, second) = commands.split_at(commands.len() / 2);
        let half = |commands: &[(Vec<Bytes>, &Label)], has_next| {
            let mut half =
                PipelineBatch::new(of.keyspace.clone(), of.slot, of.reply_options, of.began);
            half.has_next = has_next;
            for &(ref args, &label) in commands {
                let args = slices(args);
                if let Some(row) = Batchable::of(&args) {
                    half.add(Batchable { label, ..row }, &args);
                }
            }
            half
        };
        [half(first, true), half(second, of.has_next)]
    }

    /// Returns the commands as the client sent them.
    pub(crate) fn as_sent(&self) -> Vec<Vec<Bytes>> {
        let mut commands = self.parcel.to_commands();
        for (args, label) in commands.iter_mut().zip(&self.of.labels) {
            if label.text().starts_with("evalsha") {
                (args[0], args[1]) = (label.text().into(), sha1_hex(&args[1]).into());
            }
        }
        commands
    }

    /// Returns the reply for the batch's queue entry: the earlier replies in `before` followed by
    /// this batch's, or a single error if the outcome is unknown. `None` if another batch follows
    /// for the same entry. `us` is the latency in microseconds.
    pub(crate) fn reply(
        &self,
        answer: Result<Bytes, String>,
        us: u64,
        before: &mut BytesMut,
        counted: &mut TurnStats,
    ) -> Option<Reply> {
        let PipelineBatch {
            labels,
            reply_options,
            has_next,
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
            Ok(mut replies) if labels.len() == 1 && before.is_empty() && !has_next => {
                // Avoid copying a single reply, which may be large.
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
                    error.write(reply_options.protocol, before);
                    count(label, &before[begin..]);
                }
            }
        }
        (!has_next).then(|| Reply::Written(before.split().freeze()))
    }
}
