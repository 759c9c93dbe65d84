//! Returns one page of a Rust client's scan, from a quorum or a Raft keyspace.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_kv::listing::scan::Page;
use rkv_kv::{KvError, NodeCore};
use rkv_messages::batch::ScanRequest;
use rkv_messages::request::Remedy;
use rkv_resp::{Protocol, Reply, glob};

use crate::clients::plain_values::is_strong;
use crate::clients::strong_command;
use crate::raft::admission::Admission;
use crate::reply::{self, Done};

/// Starts reading a page, given the encoded request. `done` is called exactly once.
pub(super) fn begin(admission: &Admission<'_>, command: &[u8], done: Done) {
    let Ok(scan) = rkv_ring::msgpack::from_slice::<ScanRequest>(command) else {
        let text = "failed to decode the scan request";
        return done(reply::usage("bad_command", text), Bytes::new());
    };
    let node_core = admission.node_core;
    match scan
        .keyspace
        .clone()
        .filter(|name| is_strong(node_core, name))
    {
        Some(name) => strong_command::begin(admission, &name, b"", Ok(redis_command(scan)), done),
        None => scan_quorum_keyspace(node_core, scan, done),
    }
}

/// Returns the equivalent SCAN command.
fn redis_command(scan: ScanRequest) -> Vec<Bytes> {
    vec![
        "scan".into(),
        scan.cursor.to_string().into(),
        "match".into(),
        scan.pattern,
        "count".into(),
        scan.count.to_string().into(),
    ]
}

fn scan_quorum_keyspace(node_core: &Arc<NodeCore>, scan: ScanRequest, done: Done) {
    let keyspace = match node_core.catalog().keyspace(scan.keyspace.as_deref()) {
        Ok(keyspace) => keyspace,
        Err(error) => return done(reply::from_kv_error(&error), Bytes::new()),
    };
    if let Err(error) = node_core.check_mirrored(keyspace.id, &keyspace.name) {
        return done(reply::from_kv_error(&error), Bytes::new());
    }
    let (reply, pattern) = (reply::executed_here(node_core), scan.pattern);
    let on_page = Box::new(move |page: Result<Page, KvError>| match page {
        Ok(Page { mut keys, next, .. }) => {
            keys.retain(|key| glob::matches(&pattern, key));
            let page = Reply::Array(vec![Reply::bulk(next.to_string()), Reply::bulks(keys)]);
            let mut body = BytesMut::new();
            page.write(Protocol::Resp2, &mut body);
            done(reply, body.freeze());
        }
        // Too few replicas replied, which another node or a later attempt may not see.
        Err(error @ KvError::NotListed { .. }) => {
            let again = reply::error(Remedy::Again, "refused", error.reason(), error.to_string());
            done(again, Bytes::new());
        }
        Err(error) => done(reply::from_kv_error(&error), Bytes::new()),
    });
    node_core
        .scanner()
        .scan(&keyspace, scan.cursor, scan.count, on_page);
}
