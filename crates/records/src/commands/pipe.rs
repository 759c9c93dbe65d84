//! Records as the input of `redis-cli --pipe`.

use std::collections::BTreeSet;
use std::io::{self, Write};

use bytes::Bytes;

use super::write::writes;
use crate::Record;

/// Writes records as commands that any Redis client may send. They add to an existing collection.
///
/// As in a rewritten append-only file of Redis, replaying a stream loses the idle times of its
/// consumers and the pending entries that were deleted: no public command sets them.
pub struct PipeWriter<'a> {
    out: &'a mut dyn Write,
    /// The consumer groups of the current key so far.
    created_groups: BTreeSet<Bytes>,
    /// The current key, if it expires, with that time.
    expiry: Option<(Bytes, u64)>,
}

impl PipeWriter<'_> {
    /// Creates a writer that appends to `out`.
    pub fn new(out: &mut dyn Write) -> PipeWriter<'_> {
        PipeWriter {
            out,
            created_groups: BTreeSet::new(),
            expiry: None,
        }
    }

    /// Writes the next chunk of the current key.
    pub fn write(&mut self, mut record: Record) -> io::Result<()> {
        self.expiry = record.ends_ms.take().map(|ms| (record.key.clone(), ms));
        let mut commands = record.in_pieces().flat_map(|piece| writes(&piece));
        commands.try_for_each(|it| put_public(self.out, &it, &mut self.created_groups))
    }

    /// Completes the current key. Its TTL is set last, so that it cannot expire between two chunks.
    pub fn end_key(&mut self) -> io::Result<()> {
        self.created_groups.clear();
        match self.expiry.take() {
            Some((key, ms)) => put(self.out, &["PEXPIREAT".into(), key, ms.to_string().into()]),
            None => Ok(()),
        }
    }
}

/// Writes a command in RESP.
fn put(out: &mut dyn Write, args: &[impl AsRef<[u8]>]) -> io::Result<()> {
    write!(out, "*{}\r\n", args.len())?;
    for arg in args.iter().map(AsRef::as_ref) {
        write!(out, "${}\r\n", arg.len())?;
        out.write_all(arg)?;
        out.write_all(b"\r\n")?;
    }
    Ok(())
}

/// Writes a command of a restore in the form that a Redis client can send. `created_groups` has the
/// consumer groups of the key so far.
fn put_public(
    out: &mut dyn Write,
    command: &[Bytes],
    created_groups: &mut BTreeSet<Bytes>,
) -> io::Result<()> {
    match command {
        // The target may have added elements to the key.
        [name, _] if name == "DEL" => Ok(()),
        // Each chunk of a group creates it, and redis-cli would report an error.
        [name, verb, _, group, ..]
            if name == "XGROUP"
                && verb == "CREATE"
                && command.last().is_some_and(|it| it != "MKSTREAM")
                && !created_groups.insert(group.clone()) =>
        {
            Ok(())
        }
        [name, key, group, consumers @ ..] if name == "RKV.CONSUMERS" => {
            let (consumers, _) = consumers.as_chunks();
            consumers.iter().try_for_each(|[consumer, _, _]| {
                let args: [&[u8]; 5] = [b"XGROUP", b"CREATECONSUMER", key, group, consumer];
                put(out, &args)
            })
        }
        [name, key, group, pending @ ..] if name == "RKV.PENDING" => {
            let (pending, _) = pending.as_chunks();
            pending.iter().try_for_each(|[id, consumer, ms, count]| {
                let claim: [&[u8]; 6] = [b"XCLAIM", key, group, consumer, b"0", id];
                let how: [&[u8]; 6] = [b"TIME", ms, b"RETRYCOUNT", count, b"FORCE", b"JUSTID"];
                put(out, &[claim, how].concat())
            })
        }
        _ => put(out, command),
    }
}
