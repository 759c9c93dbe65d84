//! Executes multi-key commands.
//!
//! Each key is read or written separately with its own quorum, so these commands are not atomic.
//! Keys are started as capacity allows, and their results are collected in the request's entry in
//! the reply queue ([`crate::replies::queue`]).

use bytes::Bytes;
use rkv_kv::Write;
use rkv_resp::Args;

use crate::quorum::operation::{KeyOp, Operation};

/// The operation that a multi-key request performs on each key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Each {
    /// EXISTS, TOUCH
    Exists,
    /// DEL, UNLINK
    Delete,
    /// MGET
    Get,
    /// MSET: keys and values alternate.
    Set,
}

/// A multi-key request with keys that have not been started.
pub(crate) struct MultiKeyRequest {
    pub(crate) slot: u64,
    each: Each,
    /// The index of the next key.
    part: u32,
    rest: smallvec::IntoIter<[Bytes; 5]>,
}

impl MultiKeyRequest {
    pub(crate) fn new(slot: u64, each: Each, args: Args) -> MultiKeyRequest {
        MultiKeyRequest {
            slot,
            each,
            part: 0,
            rest: args.into_iter(),
        }
    }

    /// Returns the index and operation of the next key.
    pub(crate) fn next(&mut self) -> Option<(u32, Operation)> {
        let key = self.rest.next()?;
        let op = match self.each {
            Each::Exists => KeyOp::Exists,
            Each::Delete => KeyOp::Delete,
            Each::Get => KeyOp::GetPart,
            Each::Set => KeyOp::SetPart(Write::Value {
                body: self.rest.next()?,
                at_ms: None,
            }),
        };
        let part = self.part;
        self.part += 1;
        Some((part, Operation { key, op }))
    }
}
