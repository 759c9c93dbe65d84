//! Returns one page of a Rust client's scan, from a quorum or a strong keyspace.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_kv::scan::Page;
use rkv_kv::{KvError, NodeCore};
use rkv_messages::batch::ScanRequest;
use rkv_messages::request::Remedy;
use rkv_resp::{Protocol, Reply, glob};

use crate::clients::plain_values::is_strong;
use crate::clients::request::{Done, own_reply, refusal, refused};
use crate::clients::strong_command;
use crate::raft::Strong;

/// Starts reading a page, given the encoded request. `done` is called exactly once.
pub(crate) fn begin(
    node_core: &Arc<NodeCore>,
    strong: Option<Arc<Strong>>,
    command: &[u8],
    within_ms: u32,
    done: Done,
) {
    let Ok(scan) = rmp_serde::from_slice::<ScanRequest>(command) else {
        let text = "failed to decode the scan request";
        let invalid = refusal(Remedy::Yours, "usage", "bad_command", text);
        return done(invalid, Bytes::new());
    };
    match scan
        .keyspace
        .clone()
        .filter(|name| is_strong(node_core, name))
    {
        Some(name) => {
            let call = (name.into(), Bytes::new(), redis_command(scan));
            strong_command::begin(node_core, strong, call, None, within_ms, done);
        }
        None => scan_quorum_keyspace(node_core, scan, done),
    }
}

/// Returns the equivalent SCAN command, encoded for a strong keyspace.
fn redis_command(scan: ScanRequest) -> Bytes {
    let args: [Bytes; 6] = [
        "scan".into(),
        scan.cursor.to_string().into(),
        "match".into(),
        scan.pattern,
        "count".into(),
        scan.count.to_string().into(),
    ];
    rmp_serde::to_vec(&args[..]).unwrap_or_default().into()
}

fn scan_quorum_keyspace(node_core: &Arc<NodeCore>, scan: ScanRequest, done: Done) {
    let keyspace = match node_core.keyspace(scan.keyspace.as_deref()) {
        Ok(keyspace) => keyspace,
        Err(error) => return done(refused(&error), Bytes::new()),
    };
    let (reply, pattern) = (own_reply(node_core), scan.pattern);
    let on_page = Box::new(move |page: Result<Page, KvError>| match page {
        Ok(Page { mut keys, next }) => {
            keys.retain(|key| glob::matches(&pattern, key));
            let page = Reply::Array(vec![Reply::bulk(next.to_string()), Reply::bulks(keys)]);
            let mut body = BytesMut::new();
            page.write(Protocol::Resp2, &mut body);
            done(reply, body.freeze());
        }
        // Too few replicas replied, which another node or a later attempt may not see.
        Err(error @ KvError::NotListed { .. }) => {
            let again = refusal(Remedy::Again, "refused", error.reason(), error.to_string());
            done(again, Bytes::new());
        }
        Err(error) => done(refused(&error), Bytes::new()),
    });
    node_core.scan(&keyspace, scan.cursor, scan.count, on_page);
}
