//! The messages between the feeds of one cluster, as MessagePack with named fields.

use bytes::Bytes;
use rkv_changes::Error;
use rkv_changes::quorum::Entry;
use rkv_ring::{NodeName, Partition, RingId};
use serde::{Deserialize, Serialize};

use crate::{Backlog, EntryPage};

/// A boot ID, and a number that is valid only in that boot.
pub(crate) type Token = (u64, u64);

/// The body of a `Message::Feed`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Frame {
    /// The sender's ring.
    pub(crate) ring: RingId,
    /// The caller's ID for the request.
    pub(crate) id: Token,
    pub(crate) body: Body,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Body {
    Request(Request),
    Reply(Result<Reply, Error>),
}

/// A call of [`Replicas`](crate::Replicas). All but `Note` and `Clear` need equal rings.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Request {
    Note {
        log: u32,
        digests: Vec<(Bytes, u64)>,
    },
    Clear {
        log: u32,
        ticket: Token,
        has_more: bool,
    },
    Backlog {
        keyspace: u32,
    },
    Scan {
        keyspace: u32,
        from: Bytes,
    },
    Read {
        keys: Vec<Bytes>,
    },
    Merge {
        keyspace: u32,
        origin: Origin,
        entries: Vec<Entry>,
        missing: Vec<NodeName>,
    },
    /// `since` is that of the previous reply.
    Prove {
        since: Option<Token>,
    },
    Reaped {
        keyspace: u32,
    },
}

/// The source of merged entries, which determines when they are too late.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// A restore or a first copy.
    Staging,
    /// The other site's log, read after the checkpoint of this revision.
    Follower { revision: u64 },
    /// Other replicas. The request is void after this Unix time.
    WriteBack { until_ms: u64 },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Reply {
    Noted(Token),
    Cleared,
    Backlog(Backlog),
    /// The result of a scan, read or merge, which does not cover the `failed` partitions.
    Entries {
        page: EntryPage,
        failed: Vec<Partition>,
    },
    Proof {
        since: Token,
        is_complete: bool,
    },
    Reaped {
        unix_ms: u64,
    },
}
