//! What nodes say to each other for clients of Redis: what one publishes the subscribers of all nodes hear, and a script that one
//! node was given every node can run.

use bytes::{Buf, BufMut, Bytes, BytesMut};
use serde::{Deserialize, Serialize};

/// One message; its texts are the body: see [`join`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RedisMessage {
    /// A channel and a message for its subscribers.
    Publish {
        /// Rises with each message of the sender's boot; comes back with [`RedisMessage::Answer`].
        number: u64,
        /// SPUBLISH: those hear it who listen by SSUBSCRIBE.
        is_sharded: bool,
    },
    /// A script that a client has loaded: each node keeps it, so that it outlives the one that was told.
    KeepScript {
        /// Comes back with the answer.
        number: u64,
    },
    /// Digests of scripts: the receiver sends back the texts that it has.
    FindScripts {
        /// Comes back with the answer.
        number: u64,
    },
    /// All scripts are to be forgotten.
    FlushScripts,
    /// The script that runs is to end.
    KillScript {
        /// Comes back with the answer.
        number: u64,
    },
    /// To which channels does somebody listen, of those that match the body's one pattern, or of all?
    Channels {
        /// Comes back with the answer, whose body names them.
        number: u64,
        /// Those of SPUBLISH.
        is_sharded: bool,
    },
    /// How many listen to each of these channels?
    Listeners {
        /// Comes back with the answer, whose body has the numbers as texts.
        number: u64,
        /// Those of SPUBLISH.
        is_sharded: bool,
    },
    /// How many patterns are listened to?
    Patterns {
        /// Comes back with the answer.
        number: u64,
    },
    /// Keyspace events: the keyspace, then name and key of each.
    Events,
    /// The letters of `notify-keyspace-events`.
    EventClasses {
        /// When they were set, in unix milliseconds: the latest hold.
        set_ms: u64,
    },
    /// Answers one of the others.
    Answer {
        /// Which.
        number: u64,
        /// How many subscribers were reached, or scripts found, kept or ended.
        count: u64,
    },
}

/// Several texts as one body.
pub fn join(texts: &[Bytes]) -> Bytes {
    let bytes: usize = texts.iter().map(|text| text.len() + 4).sum();
    let mut out = BytesMut::with_capacity(bytes);
    for text in texts {
        out.put_u32(u32::try_from(text.len()).expect("texts are bounded"));
        out.put_slice(text);
    }
    out.freeze()
}

/// The texts of a body; none: it is damaged.
pub fn split(mut body: Bytes) -> Option<Vec<Bytes>> {
    let mut texts = Vec::new();
    while !body.is_empty() {
        let length = body.try_get_u32().ok()? as usize;
        if length > body.len() {
            return None;
        }
        texts.push(body.split_to(length));
    }
    Some(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: subscribers of another node hear something else.
    #[test]
    fn texts_are_read_as_they_were_written() {
        let texts = vec![Bytes::from_static(b"news"), Bytes::new()];
        let body = join(&texts);
        assert_eq!(split(body.clone()), Some(texts));
        assert_eq!(split(body.slice(..body.len() - 1)), None);
    }
}
