//! Reads the entries again that have differed, by their keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use rkv_changes::Error;

use super::exchange::{self, Remote, Reply, Request};
use super::items::{Contents, Item, Summary};
use crate::quorums::PAGE_BYTES;

/// The memory that a suspect takes besides its key and values. It also limits the number of keys
/// in a request, which ends at [`PAGE_BYTES`].
const OVERHEAD_BYTES: usize = 256;

/// The entries of one key in both sites.
#[derive(Debug)]
pub(super) struct Difference {
    pub(super) local: Option<Item>,
    pub(super) source: Option<Item>,
}

pub(super) type Differences = BTreeMap<Bytes, Difference>;

/// A [`Difference`] without its values.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Suspect {
    pub(super) local: Option<Summary>,
    pub(super) source: Option<Summary>,
}

impl Suspect {
    fn of(difference: &Difference) -> Suspect {
        Suspect {
            local: difference.local.as_ref().map(Item::summary),
            source: difference.source.as_ref().map(Item::summary),
        }
    }

    pub(super) fn digests(&self) -> [Option<u64>; 2] {
        [self.local, self.source].map(|summary| summary?.digest)
    }

    /// Returns whether neither entry has been written since `before`. A tombstone may be reaped
    /// meanwhile, but a new one shows a write.
    fn is_same_as(&self, before: &Suspect) -> bool {
        self.digests() == before.digests()
            && (self.local.is_none() || before.local.is_some())
            && (self.source.is_none() || before.source.is_some())
    }

    /// Returns the memory that the difference of `key` takes once its values are read.
    fn size_bytes(&self, key: &Bytes) -> usize {
        let summaries = self.local.iter().chain(&self.source);
        let value_bytes: usize = summaries.map(|it| it.value_bytes as usize).sum();
        OVERHEAD_BYTES + key.len() + value_bytes
    }
}

/// The entries that differed when they were last compared, by key.
#[derive(Default)]
pub struct Suspects(pub(super) BTreeMap<Bytes, Suspect>);

impl Suspects {
    pub(super) fn of(differences: &Differences) -> Suspects {
        let suspect = |(key, difference): (&Bytes, _)| (key.clone(), Suspect::of(difference));
        Suspects(differences.iter().map(suspect).collect())
    }

    /// Returns the approximate size of the result of [`Suspects::unchanged`].
    pub(super) fn size_bytes(&self) -> usize {
        let sizes = self.0.iter().map(|(key, suspect)| suspect.size_bytes(key));
        sizes.sum()
    }

    /// Reads the suspects again, and returns those that read as before in both sites.
    pub(super) async fn unchanged(
        &self,
        local: &dyn Contents,
        remote: Remote<'_>,
    ) -> Result<Differences, Error> {
        let mut unchanged = Differences::new();
        let mut rest = self.0.iter().peekable();
        while rest.peek().is_some() {
            let (mut keys, mut bytes) = (Vec::new(), 0);
            while let Some((key, suspect)) = rest.next_if(|_| bytes < PAGE_BYTES) {
                bytes += suspect.size_bytes(key);
                keys.push(key.clone());
            }
            let mut differences = compare(local, remote, keys).await?;
            differences.retain(|key, now| {
                let before = self.0.get(key);
                before.is_some_and(|before| Suspect::of(now).is_same_as(before))
            });
            unchanged.extend(differences);
        }
        Ok(unchanged)
    }
}

async fn read(
    contents: &dyn Contents,
    keys: Vec<Bytes>,
    wall_ms: u64,
) -> Result<BTreeMap<Bytes, Item>, Error> {
    let items = contents.read(keys, wall_ms).await?.into_iter();
    Ok(items.map(|item| (item.key.clone(), item)).collect())
}

/// Returns the differences among the entries of `keys`, in one round trip.
async fn compare(
    local: &dyn Contents,
    remote: Remote<'_>,
    keys: Vec<Bytes>,
) -> Result<Differences, Error> {
    let wall_ms = local.wall_ms();
    let mut own = read(local, keys.clone(), wall_ms).await?;
    let with_digest = |key: Bytes| {
        let digest = own.get(&key).and_then(|item| item.digest);
        (key, digest)
    };
    let digests = keys.into_iter().map(with_digest).collect();
    let request = Request::Keys { wall_ms, digests };
    let Reply::Entries(entries) = exchange::call(remote, &request).await? else {
        return Err(exchange::unexpected_reply());
    };
    let difference = |(key, source)| {
        let local = own.remove(&key);
        (key, Difference { local, source })
    };
    Ok(entries.into_iter().map(difference).collect())
}

/// Answers [`Request::Keys`].
pub(super) async fn serve(
    contents: &dyn Contents,
    digests: Vec<(Bytes, Option<u64>)>,
    wall_ms: u64,
) -> Result<Reply, Error> {
    let keys = digests.iter().map(|(key, _)| key.clone()).collect();
    let mut own = read(contents, keys, wall_ms).await?;
    let differing = digests.into_iter().filter_map(|(key, digest)| {
        let item = own.remove(&key);
        (item.as_ref().and_then(|item| item.digest) != digest).then_some((key, item))
    });
    Ok(Reply::Entries(differing.collect()))
}
