//! The puts and gets of a batch for one node, and their replies, each packed into one message.
//!
//! A packed message means the same as its [single messages](Message::singles) in order. Those are
//! what a connection of an older protocol version carries.
//!
//! ```text
//! command   id u64 · within_ms u32 · slot u16 · key · object (empty for a get)
//! page      the same, with this in place of the object: 0 u8 · bare u8 · most u8 · from · to
//! answer    id u64 · is_stored u8 · object (empty unless found)
//! ```
//!
//! Keys, bounds and objects are preceded by their length, a u32. All integers are little-endian. No
//! encoded object starts with 0. Only nodes that support ring version 16 can read a page.

use std::iter::from_fn;

use bytes::{Buf, BufMut, Bytes};
use rkv_ring::{RingId, Slot};

use crate::message::{Answer, Command, Message, RequestId, Role, ServiceId};

/// Values of this size and above travel in single messages, which do not copy them.
pub const MIN_SINGLE_BYTES: usize = crate::codec::MIN_ZERO_COPY_BYTES;

/// Maximum number of elements in a packed page.
#[doc(hidden)]
pub const MAX_PAGE_ELEMENTS: u32 = 32;

/// The first byte of a packed page.
const PAGE: u8 = 0;

/// The arguments of a [`Command::Parts`] that is packed. If the reply has the whole range, it is
/// packed as [`Answer::Found`], or as [`Answer::NotFound`] if it has no items.
#[doc(hidden)]
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PackedPage {
    /// The start of the range of elements, inclusive.
    pub from: Bytes,
    /// Its end, exclusive.
    pub to: Bytes,
    /// Maximum number of elements, up to [`MAX_PAGE_ELEMENTS`].
    pub most: u8,
    /// Whether to omit their values.
    pub bare: bool,
}

impl PackedPage {
    /// Appends the bytes that stand in place of [`PackedCommand::object`].
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&[PAGE, u8::from(self.bare), self.most]);
        write_bytes(&self.from, out);
        write_bytes(&self.to, out);
    }

    /// Decodes `object`, which is a slice of `items`. `None` if it is no page.
    fn decode(items: &Bytes, object: &[u8]) -> Option<PackedPage> {
        let (&[PAGE, bare, most], mut rest) = object.split_first_chunk()? else {
            return None;
        };
        Some(PackedPage {
            from: items.slice_ref(read_bytes(&mut rest)?),
            to: items.slice_ref(read_bytes(&mut rest)?),
            most,
            bare: bare != 0,
        })
    }

    /// Returns the equivalent command for the collection with the store key `whole`.
    pub fn into_command(self, whole: Bytes) -> Command {
        Command::Parts {
            whole,
            from: Box::new(self.from),
            to: Box::new(self.to),
            most: self.most.into(),
            bare: self.bare,
        }
    }
}

/// A put without hints, a get, or the read of a small page of elements, for an owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PackedCommand<'a> {
    /// The request ID.
    pub id: RequestId,
    /// The remaining timeout in milliseconds.
    pub within_ms: u32,
    /// The key's slot.
    pub slot: Slot,
    /// The store key.
    pub key: &'a [u8],
    /// The encoded object of a put. Empty for a get.
    pub object: &'a [u8],
}

impl<'a> PackedCommand<'a> {
    /// Returns whether this is a get or the read of a page.
    #[doc(hidden)]
    #[inline]
    pub fn is_read(&self) -> bool {
        self.object.first().is_none_or(|first| *first == PAGE)
    }

    fn read(rest: &mut &'a [u8]) -> Option<PackedCommand<'a>> {
        Some(PackedCommand {
            id: RequestId(rest.try_get_u64_le().ok()?),
            within_ms: rest.try_get_u32_le().ok()?,
            slot: Slot::try_from(rest.try_get_u16_le().ok()?).ok()?,
            key: read_bytes(rest)?,
            object: read_bytes(rest)?,
        })
    }
}

/// One or more commands that were routed by the same ring.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commands {
    /// The service.
    pub service: ServiceId,
    /// The ring that the sender used for routing.
    pub ring: RingId,
    pub(crate) items: Bytes,
}

impl Commands {
    pub(crate) fn decode(service: ServiceId, ring: RingId, items: Bytes) -> Option<Commands> {
        is_valid(&items, PackedCommand::read).then_some(Commands {
            service,
            ring,
            items,
        })
    }

    /// Iterates over the commands in order.
    pub fn iter(&self) -> impl Iterator<Item = PackedCommand<'_>> + Clone {
        let mut rest = &self.items[..];
        from_fn(move || PackedCommand::read(&mut rest))
    }

    /// Returns the command and the body of `item`, which must come from [`Commands::iter`].
    pub fn unpack(&self, item: &PackedCommand<'_>) -> (Command, Bytes) {
        let (key, hint_for) = (self.items.slice_ref(item.key), Vec::new());
        if let Some(page) = PackedPage::decode(&self.items, item.object) {
            return (page.into_command(key), Bytes::new());
        }
        match item.object {
            [] => (Command::Get { key }, Bytes::new()),
            object => (Command::Put { key, hint_for }, self.items.slice_ref(object)),
        }
    }

    fn single(&self, item: &PackedCommand<'_>) -> Message {
        let (command, body) = self.unpack(item);
        Message::Command {
            id: item.id,
            service: self.service,
            slot: item.slot,
            ring: self.ring,
            role: Role::Owner,
            within_ms: item.within_ms,
            command,
            body,
        }
    }
}

/// Builds [`Commands`].
#[derive(Debug, Default)]
pub struct CommandsWriter(Vec<u8>);

impl CommandsWriter {
    /// Appends a command. The first call reserves space for `expected` commands of its size.
    pub fn push(&mut self, item: &PackedCommand<'_>, expected: usize) {
        reserve(&mut self.0, item.key.len() + item.object.len(), expected);
        self.0.put_u64_le(item.id.0);
        self.0.put_u32_le(item.within_ms);
        self.0.put_u16_le(item.slot.0);
        write_bytes(item.key, &mut self.0);
        write_bytes(item.object, &mut self.0);
    }

    /// Returns the commands, or `None` if there are none.
    pub fn finish(self, service: ServiceId, ring: RingId) -> Option<Commands> {
        (!self.0.is_empty()).then(|| Commands {
            service,
            ring,
            items: self.0.into(),
        })
    }
}

/// One or more replies, each [`Answer::Stored`], [`Answer::Found`] or [`Answer::NotFound`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Answers(pub(crate) Bytes);

impl Answers {
    pub(crate) fn decode(items: Bytes) -> Option<Answers> {
        is_valid(&items, read_answer).then_some(Answers(items))
    }

    /// Iterates over the request IDs, replies and bodies in order.
    pub fn iter(&self) -> impl Iterator<Item = (RequestId, Answer, Bytes)> {
        let mut rest = &self.0[..];
        from_fn(move || read_answer(&mut rest)).map(|(id, is_stored, object)| match object {
            _ if is_stored => (id, Answer::Stored, Bytes::new()),
            [] => (id, Answer::NotFound, Bytes::new()),
            object => (id, Answer::Found, self.0.slice_ref(object)),
        })
    }
}

/// Builds [`Answers`].
#[derive(Debug, Default)]
pub struct AnswersWriter(Vec<u8>);

impl AnswersWriter {
    /// Appends a reply, or returns `false` if it needs a single message. The first call reserves
    /// space for `expected` replies of its size.
    pub fn push(&mut self, id: RequestId, reply: &Answer, body: &[u8], expected: usize) -> bool {
        let is_stored = match (reply, body.len()) {
            (Answer::Stored, 0) => true,
            (Answer::NotFound, 0) | (Answer::Found, 1..MIN_SINGLE_BYTES) => false,
            _ => return false,
        };
        reserve(&mut self.0, body.len(), expected);
        self.0.put_u64_le(id.0);
        self.0.put_u8(u8::from(is_stored));
        write_bytes(body, &mut self.0);
        true
    }

    /// Returns the replies, or `None` if there are none.
    pub fn finish(self) -> Option<Answers> {
        (!self.0.is_empty()).then(|| Answers(self.0.into()))
    }
}

impl Message {
    /// Returns the single messages that a packed one stands for. `None` for any other message.
    #[doc(hidden)]
    pub fn singles(&self) -> Option<Vec<Message>> {
        let to_message = |(id, answer, body)| Message::Answer { id, answer, body };
        match self {
            Message::Commands(all) => Some(all.iter().map(|item| all.single(&item)).collect()),
            Message::Answers(all) => Some(all.iter().map(to_message).collect()),
            _ => None,
        }
    }

    /// Returns the size of the body, or of the items of a packed message.
    #[doc(hidden)]
    pub fn payload_bytes(&self) -> usize {
        match self {
            Message::Commands(all) => all.items.len(),
            Message::Answers(all) => all.0.len(),
            _ => self.body().map_or(0, Bytes::len),
        }
    }
}

fn reserve(out: &mut Vec<u8>, payload_bytes: usize, items: usize) {
    const MAX_OVERHEAD_BYTES: usize = 24;
    const MAX_RESERVED_BYTES: usize = 64 << 10;
    if out.is_empty() {
        out.reserve(((payload_bytes + MAX_OVERHEAD_BYTES) * items).min(MAX_RESERVED_BYTES));
    }
}

/// Returns whether `rest` consists of one or more items.
fn is_valid<'a, T>(mut rest: &'a [u8], read: impl Fn(&mut &'a [u8]) -> Option<T>) -> bool {
    while read(&mut rest).is_some() {
        if rest.is_empty() {
            return true;
        }
    }
    false
}

fn read_answer<'a>(rest: &mut &'a [u8]) -> Option<(RequestId, bool, &'a [u8])> {
    let id = RequestId(rest.try_get_u64_le().ok()?);
    match (rest.try_get_u8().ok()?, read_bytes(rest)?) {
        (0, object) => Some((id, false, object)),
        (1, []) => Some((id, true, &[])),
        _ => None,
    }
}

fn write_bytes(bytes: &[u8], out: &mut Vec<u8>) {
    out.put_u32_le(bytes.len() as u32);
    out.extend_from_slice(bytes);
}

fn read_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = rest.try_get_u32_le().ok()? as usize;
    rest.split_off(..length)
}

#[cfg(test)]
mod tests;
