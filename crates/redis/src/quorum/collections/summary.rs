//! Commands that visit a whole collection but return little of it: counts, ranks, sorted set ranges
//! and random elements. They stream the elements, so their memory depends only on the reply.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_kv::KvError;
use rkv_kv::collections::{KeyRead, KeyType, score_of};
use rkv_resp::{Reply, integer};
use rkv_types::Shortlist;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::Command;
use super::pages::{Pages, ReadError, ReadResult, reserve};
use super::state::{ReadSet, read_set, type_of};
use crate::quorum::request;
use crate::replies::inbox::OpResult;
use crate::server::scope::Scope;

/// Minimum size of the sample from which random elements are picked. A negative count picks with
/// repetition, and a small sample would repeat elements too often.
const MIN_SAMPLE: u64 = 1_024;

/// The memory of a kept element and of its part of the reply, beyond its name and value.
const KEPT_ELEMENT_BYTES: usize = 128;

/// Executes one such command.
pub(crate) async fn summarize(scope: &Scope, command: &Command) -> ReadResult {
    let (key, seed) = (&command.args[1], scope.node_core.clock().reading());
    // Most summaries need no element by name first.
    let mut named = KeyRead::default();
    let mut summary = Summary::of(command, &named, seed);
    if let (None, ReadSet::Streamed(names)) = (&summary, read_set(command.name, &command.args)) {
        let (reader, names) = (
            scope.node_core.collection_reader(),
            (type_of(command.name), names),
        );
        named = request(|done| reader.read_named(&scope.keyspace, key, names, done)).await?;
        summary = Summary::of(command, &named, seed);
    }
    Ok(OpResult::Reply(match summary {
        Some(summary) => summary.run(scope, command).await?,
        None => command.evaluate(scope, &[(key.clone(), named)]),
    }))
}

/// The state of one such command.
enum Summary {
    /// The number of elements.
    Count(i64),
    /// The number of members on one `side` of a member, which is its rank.
    Rank {
        member: Bytes,
        score: Bytes,
        side: Ordering,
        rank: i64,
        with_score: bool,
    },
    /// A sorted set range, or its size.
    Range(Shortlist),
    /// A uniform sample: the elements whose names have the lowest hashes under a random seed.
    Sample {
        seed: u64,
        capacity: u64,
        kept: BTreeMap<(u64, Bytes), Bytes>,
        bytes: usize,
        has_values: bool,
    },
}

impl Summary {
    /// Starts the summary that answers `command`, given the result of reading the elements that it
    /// names. Returns `None` if that result already determines the reply.
    fn of(command: &Command, named: &KeyRead, seed: u64) -> Option<Summary> {
        let (name, args) = (command.name, &command.args);
        match name {
            "hlen" | "scard" | "zcard" => Some(Summary::Count(0)),
            "zrank" | "zrevrank" => {
                let with_score = match &args[3..] {
                    [] => false,
                    [option] if option.eq_ignore_ascii_case(b"WITHSCORE") => true,
                    _ => return None,
                };
                let (member, score) = named.parts.first().cloned()?;
                let side = match name {
                    "zrank" => Ordering::Less,
                    _ => Ordering::Greater,
                };
                Some(Summary::Rank {
                    member,
                    score,
                    side,
                    rank: 0,
                    with_score,
                })
            }
            "hrandfield" | "srandmember" | "zrandmember" => {
                let count = args.get(2).and_then(|count| integer::parse(count));
                Some(Summary::Sample {
                    seed,
                    capacity: match count.unwrap_or(1) {
                        count @ 0.. => count.unsigned_abs().max(1),
                        count => count.unsigned_abs().max(MIN_SAMPLE),
                    },
                    kept: BTreeMap::new(),
                    bytes: 0,
                    has_values: args.len() > 3,
                })
            }
            _ => Shortlist::new(name, args).map(Summary::Range),
        }
    }

    /// Streams the command's collection through this summary, and returns the reply.
    async fn run(mut self, scope: &Scope, command: &Command) -> ReadResult<Reply> {
        let (key, collection_type) = (&command.args[1], type_of(command.name));
        let mut pages = Pages::new(scope, key, collection_type, self.needs_values());
        let (mut key_type, mut share) = (KeyType::Nothing, scope.buffer_share());
        loop {
            let page = match pages.next().await {
                Ok(Some(page)) => page,
                Ok(None) => break,
                // An invalid argument takes precedence over the wrong type.
                Err(ReadError::WrongType(other)) => {
                    key_type = other;
                    break;
                }
                Err(error) => return Err(error),
            };
            for (name, value) in &page.elements {
                key_type = KeyType::Collection(collection_type);
                self.add(name, value);
            }
            let ((elements, length), most) = (self.kept(), scope.node_core.bounds().value_bytes);
            if length > most {
                return Err(KvError::Collection { length, most }.into());
            }
            reserve(&mut share, length + elements * KEPT_ELEMENT_BYTES)?;
        }
        let parts = match self {
            _ if key_type != KeyType::Collection(collection_type) => Vec::new(),
            Summary::Rank {
                rank,
                score,
                with_score: true,
                ..
            } => {
                let score = Reply::Double(score_of(&score));
                return Ok(Reply::Array(vec![Reply::Integer(rank), score]));
            }
            Summary::Count(count) | Summary::Rank { rank: count, .. } => {
                return Ok(Reply::Integer(count));
            }
            Summary::Range(shortlist) => return Ok(shortlist.reply()),
            Summary::Sample { kept, .. } => {
                let kept = kept.into_iter();
                kept.map(|((_, name), value)| (name, value)).collect()
            }
        };
        let read = KeyRead {
            what: key_type,
            parts,
            ..KeyRead::default()
        };
        Ok(command.evaluate(scope, &[(key.clone(), read)]))
    }

    fn needs_values(&self) -> bool {
        match self {
            Summary::Count(_) => false,
            Summary::Rank { .. } | Summary::Range(_) => true,
            Summary::Sample { has_values, .. } => *has_values,
        }
    }

    fn add(&mut self, name: &[u8], value: &[u8]) {
        match self {
            Summary::Count(count) => *count += 1,
            Summary::Rank {
                member,
                score,
                side,
                rank,
                ..
            } => {
                // Encoded scores sort as the numbers do.
                let order = (value, name).cmp(&(score, member));
                *rank += i64::from(order == *side && name != member);
            }
            Summary::Range(shortlist) => shortlist.add(name, score_of(value)),
            Summary::Sample {
                seed,
                capacity,
                kept,
                bytes,
                ..
            } => {
                let hash = xxh3_64_with_seed(name, *seed);
                if kept.len() as u64 >= *capacity {
                    let Some(last) = kept.last_entry().filter(|it| it.key().0 > hash) else {
                        return;
                    };
                    let ((_, name), value) = last.remove_entry();
                    *bytes -= name.len() + value.len();
                }
                *bytes += name.len() + value.len();
                let to_bytes = Bytes::copy_from_slice;
                kept.insert((hash, to_bytes(name)), to_bytes(value));
            }
        }
    }

    /// Returns the number of kept elements, and the size of their names and values.
    fn kept(&self) -> (usize, usize) {
        match self {
            Summary::Count(_) | Summary::Rank { .. } => (0, 0),
            Summary::Range(shortlist) => (shortlist.kept(), shortlist.bytes()),
            Summary::Sample { kept, bytes, .. } => (kept.len(), *bytes),
        }
    }
}
