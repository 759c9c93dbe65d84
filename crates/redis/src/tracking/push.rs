//! Encodes invalidations, and queues them for the client that they are redirected to.

use bytes::{Bytes, BytesMut};
use rkv_resp::reply::{write_bulk, write_length};
use rkv_resp::{Protocol, Reply};

use crate::clients::client::Client;
use crate::pubsub::write_push;

/// The channel on which RESP2 clients receive invalidations.
const CHANNEL: &[u8] = b"__redis__:invalidate";

/// Sends an invalidation to another client. In RESP2, only a subscriber can receive it.
pub(super) fn redirect(target: &Client, keys: Option<Vec<Bytes>>) {
    let protocol = target.info.lock().protocol;
    if protocol == Protocol::Resp3 || target.is_subscriber() {
        target.push(&invalidation(keys, protocol));
    }
}

pub(super) fn invalidation(keys: Option<Vec<Bytes>>, protocol: Protocol) -> Bytes {
    let mut out = BytesMut::new();
    let head: &[&[u8]] = match protocol {
        Protocol::Resp2 => &[b"message", CHANNEL],
        Protocol::Resp3 => &[b"invalidate"],
    };
    write_push(protocol, head.len() + 1, &mut out);
    head.iter().for_each(|text| write_bulk(text, &mut out));
    match keys {
        Some(keys) => {
            write_length(b'*', keys.len(), &mut out);
            keys.iter().for_each(|key| write_bulk(key, &mut out));
        }
        None => Reply::Null.write(protocol, &mut out),
    }
    out.freeze()
}
