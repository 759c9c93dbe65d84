//! The names of objects. They carry positions and times, so listings suffice to plan a restore.
//!
//! A parser returns `None` for any name that the uploader would not write, such as a stray file's.

use std::fmt;

use rkv_changes::Position;
use serde::{Deserialize, Serialize};

pub(crate) const CATALOGS: &str = "catalogs";
pub(crate) const CHAINS: &str = "chains";
const HOUR_MS: u64 = 3_600_000;

/// An unbroken stretch of one keyspace's log, with its bases.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct ChainId {
    /// The keyspace's number, which a recreated keyspace does not share.
    pub(crate) number: u32,
    /// Increases with each gap. It orders chains even if the clocks were set back.
    pub(crate) generation: u64,
    pub(crate) started_ms: u64,
    pub(crate) keyspace: String,
}

/// The records after one position and up to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SegmentId {
    pub(crate) after: Position,
    pub(crate) through: Position,
    /// The Unix time of `through`.
    pub(crate) unix_ms: u64,
    /// Whether there are no such records.
    pub(crate) is_idle: bool,
}

/// A complete base. With the records after `start`, it is exact from `end` on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BaseId {
    pub(crate) scan: ScanId,
    pub(crate) end: Position,
    /// The Unix time of `end`.
    pub(crate) unix_ms: u64,
}

/// An attempt to copy a base.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ScanId {
    pub(crate) start: Position,
    /// A random number, which keeps the parts of concurrent uploaders apart.
    pub(crate) nonce: u32,
}

/// A version of the catalog.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CatalogId {
    pub(crate) sequence: u64,
    /// The Unix time from which it applies.
    pub(crate) unix_ms: u64,
    pub(crate) cluster: u128,
}

/// An empty object beside the bases of a chain, by which any node informs the others.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Marker {
    /// The object with this fingerprint has failed a verification.
    Corrupt(u64),
    /// An operator has requested a base. The number is random.
    Request(u64),
}

impl Marker {
    pub(crate) fn parse(name: &str) -> Option<Marker> {
        let number = name.split_once('.')?.0.parse().ok()?;
        canonical(name, Marker::Corrupt(number))
            .or_else(|| canonical(name, Marker::Request(number)))
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Marker::Corrupt(number) => write!(f, "{number}.corrupt"),
            Marker::Request(number) => write!(f, "{number}.request"),
        }
    }
}

/// Returns the number of the directory for the segments that end at `through`.
pub(crate) fn hour_of(through: Position) -> u64 {
    through.ms / HOUR_MS
}

/// Parses the number in the name of an hour or a part.
pub(crate) fn parse_padded(name: &str) -> Option<u64> {
    name.parse()
        .ok()
        .filter(|it: &u64| format!("{it:08}") == name)
}

/// Returns the index of a part.
pub(crate) fn parse_part(name: &str) -> Option<u32> {
    parse_padded(name.strip_suffix(".part")?)?.try_into().ok()
}

fn fields<const N: usize>(name: &str) -> Option<[&str; N]> {
    Vec::from_iter(name.splitn(N, '_')).try_into().ok()
}

fn canonical<T: fmt::Display>(name: &str, id: T) -> Option<T> {
    (id.to_string() == name).then_some(id)
}

impl ChainId {
    /// Parses the name of a chain's directory.
    pub fn parse(name: &str) -> Option<ChainId> {
        let [number, generation, started_ms, keyspace] = fields(name)?;
        let id = ChainId {
            number: number.parse().ok()?,
            generation: generation.parse().ok()?,
            started_ms: started_ms.parse().ok()?,
            keyspace: keyspace.replace('=', ":"),
        };
        canonical(name, id)
    }

    pub(crate) fn path(&self, child: &str) -> String {
        format!("{CHAINS}/{self}/{child}")
    }

    pub(crate) fn hour(&self, hour: u64) -> String {
        self.path(&format!("log/{hour:08}"))
    }

    pub(crate) fn marker(&self, marker: Marker) -> String {
        self.path(&format!("bases/{marker}"))
    }

    pub(crate) fn segment(&self, segment: &SegmentId) -> String {
        format!("{}/{segment}", self.hour(hour_of(segment.through)))
    }

    pub(crate) fn base(&self, base: &BaseId) -> String {
        self.path(&format!("bases/{base}"))
    }

    pub(crate) fn parts(&self, scan: ScanId) -> String {
        self.path(&format!("bases/{scan}"))
    }

    pub(crate) fn part(&self, scan: ScanId, index: u32) -> String {
        format!("{}/{index:08}.part", self.parts(scan))
    }
}

impl fmt::Display for ChainId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Some network file systems reject the colon in `redis:users`.
        let keyspace = self.keyspace.replace(':', "=");
        write!(
            f,
            "{}_{}_{}_{keyspace}",
            self.number, self.generation, self.started_ms
        )
    }
}

impl SegmentId {
    /// Returns how far the clocks were stepped between the ends of this segment and a later one.
    pub(crate) fn clock_step_ms(&self, later: &SegmentId) -> u64 {
        let elapsed_ms = later.through.ms.saturating_sub(self.through.ms);
        later
            .unix_ms
            .abs_diff(self.unix_ms.saturating_add(elapsed_ms))
    }

    /// Parses the name of a segment.
    pub fn parse(name: &str) -> Option<SegmentId> {
        let (stem, extension) = name.split_once('.')?;
        let [after, through, unix_ms] = fields(stem)?;
        let id = SegmentId {
            after: after.parse().ok()?,
            through: through.parse().ok()?,
            unix_ms: unix_ms.parse().ok()?,
            is_idle: extension == "idle",
        };
        canonical(name, id)
    }
}

impl fmt::Display for SegmentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let extension = if self.is_idle { "idle" } else { "segment" };
        write!(
            f,
            "{}_{}_{}.{extension}",
            self.after, self.through, self.unix_ms
        )
    }
}

impl BaseId {
    /// Returns the Unix time at which its scan started.
    pub(crate) fn started_ms(&self) -> u64 {
        let scan_ms = self.end.ms.saturating_sub(self.scan.start.ms);
        self.unix_ms.saturating_sub(scan_ms)
    }

    /// Parses the name of a base's manifest.
    pub fn parse(name: &str) -> Option<BaseId> {
        let [scan, end, unix_ms] = fields(name.strip_suffix(".base")?)?;
        let id = BaseId {
            scan: ScanId::parse(scan)?,
            end: end.parse().ok()?,
            unix_ms: unix_ms.parse().ok()?,
        };
        canonical(name, id)
    }

    /// Returns whether a log that ends with `head` has passed its end.
    pub(crate) fn is_exact_with(&self, head: &SegmentId) -> bool {
        self.end <= head.through && self.unix_ms < head.unix_ms
    }

    /// Returns the earliest time that it can restore.
    pub(crate) fn first_ms(&self) -> u64 {
        self.unix_ms.saturating_add(1)
    }
}

impl fmt::Display for BaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}_{}_{}.base", self.scan, self.end, self.unix_ms)
    }
}

impl ScanId {
    pub(crate) fn parse(name: &str) -> Option<ScanId> {
        let (start, nonce) = name.split_once('.')?;
        let (start, nonce) = (start.parse().ok()?, nonce.parse().ok()?);
        canonical(name, ScanId { start, nonce })
    }
}

impl fmt::Display for ScanId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.start, self.nonce)
    }
}

impl CatalogId {
    pub(crate) fn parse(name: &str) -> Option<CatalogId> {
        let [sequence, unix_ms, cluster] = fields(name.strip_suffix(".catalog")?)?;
        let id = CatalogId {
            sequence: sequence.parse().ok()?,
            unix_ms: unix_ms.parse().ok()?,
            cluster: u128::from_str_radix(cluster, 16).ok()?,
        };
        canonical(name, id)
    }

    pub(crate) fn path(&self) -> String {
        format!("{CATALOGS}/{self}")
    }
}

impl fmt::Display for CatalogId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}_{}_{:032x}.catalog",
            self.sequence, self.unix_ms, self.cluster
        )
    }
}

/// Parses the names of a listing, and sorts the result.
pub(crate) fn parse_all<T: Ord>(names: &[String], parse: fn(&str) -> Option<T>) -> Vec<T> {
    let mut ids = Vec::from_iter(names.iter().filter_map(|name| parse(name)));
    ids.sort_unstable();
    ids
}
