//! SINTER, SDIFF and SUNION. They stream the sets, so their memory depends only on the reply.
//!
//! All sets are ordered by the same hash of their members. The range of hashes that a set's first
//! page covers therefore gives an estimate of its size, although no count is stored. SINTER streams
//! the smallest set and SDIFF the first. Each page is then filtered by the other sets: through the
//! same range of a set of similar size, and through reads by name of a much larger one.

use std::collections::BTreeSet;

use bytes::Bytes;
use rkv_quorum::object::Collection;
use rkv_resp::frame::detach;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use super::Command;
use super::pages::{PAGE_ELEMENTS, Pages, ReadResult, SMALL_PAGE_ELEMENTS, reserve};
use crate::replies::inbox::OpResult;
use crate::replies::list::{ListReply, Shape};
use crate::server::buffers::BufferShare;
use crate::server::scope::Scope;

/// The end of the range of name hashes.
const END: u64 = 1 << 48;
/// The number of members of a page that cost about as much as one read by name.
const LOOKUP_COST: u64 = 8;
/// The memory of an entry in a set of hashes, and of one in a set of names beyond the name itself.
const HASH_ENTRY_BYTES: usize = 32;
const NAME_ENTRY_BYTES: usize = 64;

/// One set of SINTER or SDIFF.
struct Operand<'a> {
    pages: Pages<'a>,
    contents: Contents,
}

enum Contents {
    /// All members, because they fit in the first page.
    Complete(BTreeSet<Bytes>),
    /// The estimated number of members.
    Estimated(u64),
}

/// SINTER, SDIFF and SUNION.
pub(crate) async fn combine(scope: &Scope, command: &Command) -> ReadResult {
    let mut reply = ListReply::new(Shape::Set, scope.buffer_share());
    let keys = &command.args[1..];
    match command.name {
        "sunion" => unite(scope, keys, &mut reply).await?,
        name => {
            let is_intersection = name == "sinter";
            let mut share = scope.buffer_share();
            let mut operands = open_all(scope, keys, &mut share).await?;
            if is_intersection {
                operands.sort_by_key(Operand::size);
            }
            let first = operands.remove(0);
            let filter = Filter {
                others: operands,
                is_intersection,
            };
            stream(first, filter, &mut reply).await?;
        }
    }
    Ok(OpResult::List(Box::new(reply)))
}

async fn unite(scope: &Scope, keys: &[Bytes], reply: &mut ListReply) -> ReadResult<()> {
    // A hash of 128 bits identifies a member, and spares a second copy of its name.
    let (mut seen, seed) = (BTreeSet::new(), scope.node_core.clock().reading());
    for (at, key) in keys.iter().enumerate() {
        let mut pages = Pages::new(scope, key, Collection::Set, false);
        while let Some(page) = pages.next().await? {
            for (member, _) in &page.elements {
                let hash = xxh3_128_with_seed(member, seed);
                let is_new = match at + 1 == keys.len() {
                    true => !seen.contains(&hash),
                    false => seen.insert(hash),
                };
                if is_new {
                    reply.push(member);
                }
            }
            let bytes = reply.bytes() + seen.len() * HASH_ENTRY_BYTES;
            reserve(&mut reply.share, bytes)?;
        }
    }
    Ok(())
}

/// Reads the first page of every set. As in Redis, a wrong type is an error even if another key
/// already decides the result.
async fn open_all<'a>(
    scope: &'a Scope,
    keys: &'a [Bytes],
    share: &mut BufferShare,
) -> ReadResult<Vec<Operand<'a>>> {
    let (mut operands, mut bytes) = (Vec::new(), 0);
    for key in keys {
        let mut pages = Pages::new(scope, key, Collection::Set, false);
        let page = pages.read(0, SMALL_PAGE_ELEMENTS).await?;
        let names = page.elements.iter().map(|(name, _)| name);
        let contents = match page.next {
            Some(next) => Contents::Estimated((names.len() as u64 + 1) * END / next.max(1)),
            None => {
                bytes += (names.clone().map(|it| it.len() + NAME_ENTRY_BYTES)).sum::<usize>();
                Contents::Complete(names.map(detach).collect())
            }
        };
        bytes += size_of::<Operand>();
        reserve(share, bytes)?;
        operands.push(Operand { pages, contents });
    }
    Ok(operands)
}

/// Adds the members of `first` that pass `filter`.
async fn stream(
    mut first: Operand<'_>,
    mut filter: Filter<'_>,
    reply: &mut ListReply,
) -> ReadResult<()> {
    if let Contents::Complete(members) = first.contents {
        return filter.add(members, (0, END), reply).await;
    }
    while let Some(page) = first.pages.next().await? {
        let members = page.elements.iter().map(|(name, _)| name.clone()).collect();
        let range = (page.from, page.next.unwrap_or(END));
        filter.add(members, range, reply).await?;
    }
    Ok(())
}

/// The sets other than the one that is streamed.
struct Filter<'a> {
    others: Vec<Operand<'a>>,
    /// Whether a member must be in all of them, rather than in none.
    is_intersection: bool,
}

impl Filter<'_> {
    /// Adds the `members` that pass. Their hashes are in the half-open `range`.
    async fn add(
        &mut self,
        mut members: BTreeSet<Bytes>,
        range: (u64, u64),
        reply: &mut ListReply,
    ) -> ReadResult<()> {
        for other in &mut self.others {
            let common = other.common(&members, range).await?;
            members.retain(|member| common.contains(member) == self.is_intersection);
            tokio::task::consume_budget().await;
        }
        members.iter().for_each(|member| reply.push(member));
        let bytes = reply.bytes();
        reserve(&mut reply.share, bytes)
    }
}

impl Operand<'_> {
    fn size(&self) -> u64 {
        match &self.contents {
            Contents::Complete(members) => members.len() as u64,
            Contents::Estimated(size) => *size,
        }
    }

    /// Returns the `candidates` that are members. Their hashes are in the half-open `range`.
    async fn common(
        &mut self,
        candidates: &BTreeSet<Bytes>,
        (mut from, end): (u64, u64),
    ) -> ReadResult<BTreeSet<Bytes>> {
        let size = match &self.contents {
            _ if candidates.is_empty() => return Ok(BTreeSet::new()),
            Contents::Complete(members) => return Ok(members & candidates),
            Contents::Estimated(size) => u128::from(*size),
        };
        let expected = |from: u64| (size * u128::from(end - from) / u128::from(END)) as u64;
        if expected(from) > LOOKUP_COST * candidates.len() as u64 {
            let found = self
                .pages
                .look_up(Vec::from_iter(candidates.iter().cloned()));
            return Ok(found.await?.into_iter().map(|(name, _)| name).collect());
        }
        // The page of the candidates has a permit that covers these pages, unless it is small.
        let max_elements = match candidates.len() > SMALL_PAGE_ELEMENTS as usize {
            true => PAGE_ELEMENTS,
            false => SMALL_PAGE_ELEMENTS,
        };
        let mut common = BTreeSet::new();
        while from < end {
            let limit = (expected(from) + 64).min(max_elements.into());
            let page = self.pages.read(from, limit as u32).await?;
            let names = page.elements.iter();
            common.extend(names.filter_map(|(name, _)| candidates.get(name).cloned()));
            from = page.next.unwrap_or(END);
        }
        Ok(common)
    }
}
