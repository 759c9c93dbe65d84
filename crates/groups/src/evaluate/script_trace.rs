//! Reports the commands that the scripts of a request have called, for client-side caching and
//! MONITOR.
//!
//! The client's node appends an internal command to the request. Its reply is the trace.

use std::cell::RefCell;
use std::rc::Rc;

use bytes::{Buf, Bytes};
use rkv_messages::redis::{join, split};
use rkv_resp::Reply;

use crate::request::keyspace_commands::KeyspaceCommand;
use crate::request::{Replies, Request, put};

/// Maximum size of a trace. Later calls are left out.
const MAX_BYTES: usize = 1 << 20;
const ALL: &str = "all";
const READS: &str = "reads";

/// The commands that scripts have called, in order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ScriptTrace {
    /// The arguments of each call, starting with the command name.
    pub calls: Vec<Vec<Bytes>>,
    /// Whether no call was left out.
    pub is_complete: bool,
}

impl ScriptTrace {
    /// Returns the command that requests a trace. It must be the last one of its request.
    pub fn command(includes_writes: bool) -> Vec<Bytes> {
        let calls = if includes_writes { ALL } else { READS };
        vec![KeyspaceCommand::TRACE.into(), calls.into()]
    }

    /// Removes the trace from the encoded replies to a request, in which [`ScriptTrace::command`]
    /// followed this many commands. The trace is incomplete if the leader has sent none.
    pub fn take(encoded: &mut Bytes, commands: usize) -> ScriptTrace {
        let replies = Replies::decode(encoded.clone());
        let Some(mut replies) = replies.filter(|it| commands < it.0.len()) else {
            return ScriptTrace::default();
        };
        let reply = replies.0.remove(commands);
        *encoded = replies.encode();
        ScriptTrace::decode(&reply).unwrap_or_default()
    }

    fn decode(reply: &Bytes) -> Option<ScriptTrace> {
        let bulk = reply.strip_prefix(b"$")?.strip_suffix(b"\r\n")?;
        let header = bulk.iter().position(|byte| *byte == b'\n')?;
        let mut bytes = reply.slice_ref(&bulk[header + 1..]);
        let is_complete = bytes.try_get_u8().ok()? != 0;
        let calls = split(bytes)?.into_iter().map(split);
        Some(ScriptTrace {
            calls: calls.collect::<Option<_>>()?,
            is_complete,
        })
    }
}

/// Collects a trace during an evaluation. Its clones share the trace.
#[derive(Debug, Clone)]
pub(crate) struct Tracer {
    includes_writes: bool,
    /// Whether the trace is complete, as one byte, and then the calls.
    encoded: Rc<RefCell<Vec<u8>>>,
}

impl Tracer {
    /// Returns a tracer if the request asks for a trace.
    pub(crate) fn of(request: &Request) -> Option<Tracer> {
        match &request.commands.last()?[..] {
            [name, calls] if name == KeyspaceCommand::TRACE => Some(Tracer {
                includes_writes: calls == ALL,
                encoded: Rc::new(RefCell::new(vec![1])),
            }),
            _ => None,
        }
    }

    pub(crate) fn record(&self, args: &[Bytes]) {
        let is_read = || rkv_types::command::find(args).is_ok_and(|spec| !spec.writes);
        let mut encoded = self.encoded.borrow_mut();
        if encoded[0] == 0 || !(self.includes_writes || is_read()) {
            return;
        }
        let bytes: usize = args.iter().map(|arg| arg.len() + 4).sum();
        match encoded.len() + bytes <= MAX_BYTES {
            true => put(&mut encoded, &join(args)),
            false => encoded[0] = 0,
        }
    }

    pub(crate) fn reply(&self) -> Reply {
        Reply::Bulk(Bytes::copy_from_slice(&self.encoded.borrow()))
    }
}
