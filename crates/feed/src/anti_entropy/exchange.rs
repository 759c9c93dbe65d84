//! The requests of the standby, and the replies of the primary, which keeps no state between them.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_changes::Error;
use rkv_changes::protocol::{decode, encode};
use serde::{Deserialize, Serialize};

use super::items::{Contents, Item, Summary};
use super::ranges::{self, Range};
use super::suspects;
use crate::Pending;

/// Passes a request to [`serve`] on a node of the primary.
pub type Remote<'a> = &'a (dyn Fn(Bytes) -> Pending<'static, Bytes> + Sync);

/// Both sites judge expiry by the Unix time `wall_ms`.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    /// The hash of each bucket of the standby's entries in a range.
    Range {
        range: Range,
        wall_ms: u64,
        hashes: Vec<u64>,
    },
    /// Sorted keys, each with the digest of the standby's entry.
    Keys {
        wall_ms: u64,
        digests: Vec<(Bytes, Option<u64>)>,
    },
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    /// The buckets whose hashes differ, and their entries without the values.
    Buckets {
        buckets: BTreeSet<usize>,
        summaries: Vec<(Bytes, Summary)>,
    },
    /// The primary has too many entries in the range, which should end at this key.
    TooLarge(Bytes),
    /// The keys whose digests differ, each with the primary's entry if it has one.
    Entries(Vec<(Bytes, Option<Item>)>),
}

/// Answers a request of the standby.
pub async fn serve(contents: &dyn Contents, request: &[u8]) -> Result<Bytes, Error> {
    let reply = match decode(request)? {
        Request::Range {
            range,
            wall_ms,
            hashes,
        } => ranges::serve(contents, &range, wall_ms, &hashes).await?,
        Request::Keys { wall_ms, digests } => suspects::serve(contents, digests, wall_ms).await?,
    };
    Ok(encode(&reply))
}

pub(super) async fn call(remote: Remote<'_>, request: &Request) -> Result<Reply, Error> {
    decode(&remote(encode(request)).await?)
}

pub(super) fn unexpected_reply() -> Error {
    Error::Failed("unexpected reply to a comparison".to_owned())
}
