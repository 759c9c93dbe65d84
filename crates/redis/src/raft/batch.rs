//! Batches consecutive pipelined commands and scripts for a Raft keyspace.
//!
//! A batch is sent as one request and its replies are written together, which keeps the overhead
//! per command small. `sharded_batch` sends it if the keyspace may have several shards.

use std::sync::{Arc, LazyLock};
use std::time::Instant;

use bytes::{Bytes, BytesMut};
use rkv_groups::{EncodedPipeline, EncodedRequest, Replies};
use rkv_kv::metrics::{Op, RequestResult};
use rkv_resp::{Name, Reply, table};
use rkv_scripts::sha1_hex;
use rkv_server::raft::request_metrics::{op_of, result_of_reply};
use rkv_types::Spec;
use smallvec::SmallVec;

use crate::replies::is_unknown_outcome;
use crate::replies::queue::ReplyOptions;
use crate::server::buffers::{BUFFERS_FULL, BufferShare, MAX_REUSED_BYTES};
use crate::stats::{RequestCounts, TurnStats};

/// A command that can be batched.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Batchable {
    pub(crate) kind: Kind,
    /// How statistics count it.
    label: Label,
}

/// The command as the client sent it, and its operation in the request metrics.
type Label = (Name, Op);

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

/// Indexed by [`Name`].
static BATCHABLE: LazyLock<Vec<Option<Batchable>>> = LazyLock::new(|| {
    let batchable = |name: Name| {
        let kind = match name.spec().text {
            "eval" | "eval_ro" => Kind::Script,
            "evalsha" => Kind::Digest("eval"),
            "evalsha_ro" => Kind::Digest("eval_ro"),
            _ if name.spec().is_subcommand() => return None,
            _ => Kind::Plain(rkv_types::command::of(name).filter(|spec| spec.is_plain())?),
        };
        let label = (name, op_of(name));
        Some(Batchable { kind, label })
    };
    table::all().map(|spec| batchable(spec.name)).collect()
});

impl Batchable {
    /// Returns `None` if the command cannot be batched.
    #[inline]
    pub(crate) fn of(name: Name) -> Option<Batchable> {
        BATCHABLE[name.index()]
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
    encoded: EncodedPipeline,
    /// Whether another batch follows for the same reply queue entry, because a rejected batch was
    /// split.
    has_next: bool,
}

/// A batch that has been sent.
#[derive(Debug)]
pub(crate) struct InFlight {
    pub(crate) batch: PipelineBatch,
    pub(crate) request: EncodedRequest,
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
            encoded: EncodedPipeline::new(reply_options.protocol),
            has_next: false,
        }
    }

    pub(crate) fn add(&mut self, command: Batchable, args: &[&[u8]]) {
        match command.kind {
            Kind::Plain(spec) => self.encoded.add(spec, args),
            Kind::Script | Kind::Digest(_) => self.encoded.add_script(args),
        }
        self.labels.push(command.label);
    }

    /// Returns the number of commands.
    pub(crate) fn len(&self) -> usize {
        self.labels.len()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.encoded.bytes()
    }

    /// Decodes the commands.
    pub(crate) fn into_commands(mut self) -> impl Iterator<Item = (Name, Vec<Bytes>)> {
        let commands = self.encoded.finish().to_commands();
        self.labels.into_iter().map(|(name, _)| name).zip(commands)
    }

    pub(crate) fn begin(mut self) -> InFlight {
        let request = self
            .encoded
            .finish()
            .without_touching(self.reply_options.is_no_touch);
        InFlight {
            batch: self,
            request,
        }
    }
}

impl InFlight {
    /// Returns whether the batch has several commands, and executing them again has no effect.
    pub(crate) fn may_repeat_in_halves(&self) -> bool {
        // A script that writes nothing may still publish.
        self.batch.len() > 1 && !self.request.is_write() && !self.request.is_long()
    }

    /// Splits a rejected batch into two halves, to be sent in order. The commands may succeed
    /// separately even though the batch was rejected.
    pub(crate) fn halves(self) -> [PipelineBatch; 2] {
        let InFlight { batch, request } = self;
        let commands = Vec::from_iter(request.to_commands().into_iter().zip(&batch.labels));
        let (first, second) = commands.split_at(commands.len() / 2);
        let half = |commands: &[(Vec<Bytes>, &Label)], has_next| {
            let mut half = PipelineBatch::new(
                batch.keyspace.clone(),
                batch.slot,
                batch.reply_options,
                batch.began,
            );
            half.has_next = has_next;
            for (args, (name, _)) in commands {
                if let Some(command) = Batchable::of(*name) {
                    half.add(command, &slices(args));
                }
            }
            half
        };
        [half(first, true), half(second, batch.has_next)]
    }

    /// Returns the commands as the client sent them.
    pub(crate) fn original_commands(&self) -> Vec<Vec<Bytes>> {
        let mut commands = self.request.to_commands();
        for (args, (name, _)) in commands.iter_mut().zip(&self.batch.labels) {
            let text = name.spec().text;
            if text.starts_with("evalsha") {
                (args[0], args[1]) = (text.into(), sha1_hex(&args[1]).into());
            }
        }
        commands
    }

    /// Returns the reply for the batch's queue entry: the earlier replies in `before` followed by
    /// this batch's, or a single error if the outcome is unknown. `None` if another batch follows
    /// for the same entry. `us` is the latency in microseconds.
    pub(crate) fn reply(
        &self,
        result: Result<Bytes, String>,
        us: u64,
        before: &mut BytesMut,
        counted: &mut TurnStats,
        requests: &mut RequestCounts,
        buffers: &mut BufferShare,
    ) -> Option<Reply> {
        let PipelineBatch {
            labels,
            reply_options,
            has_next,
            ..
        } = &self.batch;
        let mut count = |&(name, op): &Label, reply: &[u8]| {
            let is_error = reply.first() == Some(&b'-');
            if is_error {
                counted.errors += 1;
                let text = String::from_utf8_lossy(&reply[1..]);
                counted.called.failed(text.trim_end());
            }
            counted.called.called(name, us, is_error);
            requests.add(op, result_of_reply(op, reply));
        };
        let mut rejection = |&(_, op): &Label, reply: &[u8]| {
            let is_rejected = op == Op::Get && !buffers.try_reserve(reply.len());
            is_rejected.then(|| Bytes::from(format!("-{BUFFERS_FULL}\r\n")))
        };
        match result {
            Ok(mut replies) if labels.len() == 1 && before.is_empty() && !has_next => {
                // Avoid copying a single reply, which may be large.
                let reply = Replies::take_first(&mut replies).unwrap_or_default();
                let reply = rejection(&labels[0], &reply).unwrap_or(reply);
                count(&labels[0], &reply);
                return Some(Reply::Written(reply));
            }
            Ok(replies) => {
                before.reserve(replies.len());
                for (label, reply) in labels.iter().zip(Replies::each(&replies)) {
                    let rejection = rejection(label, reply);
                    let reply = rejection.as_deref().unwrap_or(reply);
                    count(label, reply);
                    before.extend_from_slice(reply);
                }
            }
            Err(text) => {
                let error = Reply::error(text);
                if is_unknown_outcome(&error) {
                    for (_, op) in labels {
                        requests.add(*op, RequestResult::Timeout);
                    }
                    return Some(error);
                }
                for label in labels {
                    let begin = before.len();
                    error.write(reply_options.protocol, before);
                    count(label, &before[begin..]);
                }
            }
        }
        (!has_next).then(|| take_replies(before))
    }
}

/// Removes the encoded replies from `buffer`, which keeps its memory only if that is small.
pub(crate) fn take_replies(buffer: &mut BytesMut) -> Reply {
    Reply::Written(match buffer.capacity() > MAX_REUSED_BYTES {
        true => std::mem::take(buffer).freeze(),
        false => buffer.split().freeze(),
    })
}
