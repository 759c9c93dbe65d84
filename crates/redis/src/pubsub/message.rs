//! A published message, which its subscribers share.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use rkv_resp::Protocol;
use rkv_resp::reply::write_bulk;

use super::{Kind, write_push};
use crate::clients::output_limit::{OutputCharge, OutputLimit};

/// Approximate memory of a message or a body, apart from its contents.
const OVERHEAD_BYTES: usize = 64;
/// The room that encoding two bulk strings needs beyond their contents.
const FRAMING_BYTES: usize = 64;

/// The encoded channel and text of a message.
pub(super) struct Body {
    encoded: BytesMut,
    _charge: OutputCharge,
}

impl Body {
    /// Returns a body that counts towards `limit` until its last clone is dropped. It is a copy,
    /// because the arguments may keep a much larger receive buffer alive.
    pub(super) fn encode(channel: &[u8], text: &[u8], limit: &OutputLimit) -> Bytes {
        let mut encoded = BytesMut::with_capacity(channel.len() + text.len() + FRAMING_BYTES);
        write_bulk(channel, &mut encoded);
        write_bulk(text, &mut encoded);
        let _charge = limit.charge(OVERHEAD_BYTES + encoded.len());
        Bytes::from_owner(Body { encoded, _charge })
    }
}

impl AsRef<[u8]> for Body {
    fn as_ref(&self) -> &[u8] {
        &self.encoded
    }
}

/// A message for the subscribers of one channel or pattern.
pub(super) struct Message {
    kind: Kind,
    /// The pattern that matched the channel.
    pattern: Option<Bytes>,
    /// The result of [`Body::encode`].
    pub(super) body: Bytes,
    _charge: OutputCharge,
}

impl Message {
    pub(super) fn new(
        kind: Kind,
        pattern: Option<Bytes>,
        body: Bytes,
        limit: &OutputLimit,
    ) -> Arc<Message> {
        let _charge = limit.charge(OVERHEAD_BYTES);
        Arc::new(Message {
            kind,
            pattern,
            body,
            _charge,
        })
    }

    pub(super) fn bytes(&self) -> usize {
        2 * OVERHEAD_BYTES + self.body.len()
    }

    /// Writes the part that precedes the body.
    pub(super) fn write_header(&self, protocol: Protocol, out: &mut BytesMut) {
        let kind: &[u8] = match self.kind {
            Kind::Channel => b"message",
            Kind::Pattern => b"pmessage",
            Kind::Sharded => b"smessage",
        };
        write_push(protocol, 3 + usize::from(self.pattern.is_some()), out);
        write_bulk(kind, out);
        if let Some(pattern) = &self.pattern {
            write_bulk(pattern, out);
        }
    }
}
