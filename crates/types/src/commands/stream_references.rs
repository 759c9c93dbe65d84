//! RKV.XDELEX, which replays XDELEX and XACKDEL of Redis 8.2. Import uses it; Redis clients cannot.

use bytes::Bytes;
use rkv_resp::{CommandError, Reply};

use super::streams::id_of;
use crate::command::Keys::First;
use crate::error::Result;
use crate::values::consumers::Group;
use crate::values::stream::{Id, Stream};
use crate::{Evaluation, Spec};

pub(super) const COMMANDS: &[Spec] = &[Spec::writes("rkv.xdelex", -5, First(1), delete)];

/// The policy for an entry that a consumer group still refers to.
#[derive(Clone, Copy, PartialEq)]
enum References {
    /// The entry is deleted, and stays pending.
    Keep,
    /// The entry is deleted, and is no longer pending.
    Delete,
    /// The entry stays.
    Respect,
}

/// `RKV.XDELEX key KEEPREF|DELREF|ACKED (ANY | GROUP name) id...`: deletes entries. With a group, it
/// considers only that group's pending entries, and acknowledges them first.
fn delete(on: &mut Evaluation<'_>, args: &[Bytes]) -> Result<Reply> {
    let references = match &args[2].to_ascii_uppercase()[..] {
        b"KEEPREF" => References::Keep,
        b"DELREF" => References::Delete,
        b"ACKED" => References::Respect,
        _ => return Err(CommandError::Syntax.into()),
    };
    let (acknowledger, ids) = match &args[3..] {
        [word, ids @ ..] if word == "ANY" => (None, ids),
        [word, name, ids @ ..] if word == "GROUP" => (Some(name), ids),
        _ => return Err(CommandError::Syntax.into()),
    };
    let ids: Vec<Id> = ids.iter().map(|id| id_of(id, 0)).collect::<Result<_>>()?;
    let Some(mut stream) = Stream::open(on, &args[1])? else {
        return Ok(Reply::OK);
    };
    let mut groups = Group::all(on, &stream)?;
    for id in ids {
        if let Some(name) = acknowledger {
            let group = groups.iter_mut().find(|group| group.name == name);
            if !group.map_or(Ok(false), |group| group.acknowledge(on, &stream, id))? {
                continue;
            }
        }
        let mut is_needed = false;
        for group in &mut groups {
            match references {
                References::Keep => {}
                References::Delete => drop(group.acknowledge(on, &stream, id)?),
                References::Respect => {
                    is_needed |= group.last < id || group.get(on, &stream, id)?.is_some();
                }
            }
        }
        if !is_needed {
            stream.delete(on, id)?;
        }
    }
    groups.iter().for_each(|group| group.save(on, &stream));
    stream.save(on);
    Ok(Reply::OK)
}
