//! Model checks of collections, counters and siblings, on all short histories of one key.
//!
//! The histories run the production planner, put state machine and vnode, without a network. They
//! are enumerated because some bugs need one exact interleaving, which random tests tend to miss.
//!
//! - `reference`: the rules of `CONSISTENCY.md`, computed from the commands alone.
//! - `sides`: two sides of a partition, or two sites, compared with those rules.
//! - `quorums`: sequential commands with every read and write quorum, compared with a Redis key.
//! - `convergence`: long random histories of three sites, which must converge with their backup.
//! - `client`, `replica`: execute the commands.
//!
//! A command is one step here. The integration tests in `partitions/overlap.rs` interleave two.
//!
//! Each [`Flaw`] is a plausible alternative to a rule, which the enumeration must reject.

mod client;
mod convergence;
mod quorums;
mod reference;
mod replica;
mod sides;

use rkv_quorum::object::Collection;

const HASH: Collection = Collection::Hash;
const SET: Collection = Collection::Set;
const TEXT: Collection = Collection::Text;

/// The unit of TTLs: a key with a positive TTL expires at a multiple of this period. The commands
/// of an enumerated history take less than one period.
const PERIOD_MS: u64 = 100;

/// A client's command on the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Command {
    /// HSET or SADD of the element with this name.
    Add(Collection, u8),
    /// HDEL or SREM.
    Remove(Collection, u8),
    /// SET, with a TTL of this many periods.
    Set(Option<u64>),
    Delete,
    Increment,
    /// A put of a sibling without a context.
    AddSibling,
    /// A DEL of the siblings that are visible.
    RemoveSiblings,
    /// EXPIRE with a TTL of this many periods. 0 expires the key immediately.
    Expire(u64),
    Persist,
}

/// A bit set of commands, indexed by their position in the history. Each command writes its own bit
/// as its value, so a counter's value shows which increments it includes.
type Commands = u64;

/// The state of the key that a client reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Hash)]
struct View {
    /// The type, which is [`TEXT`] for any string. `None` if the key does not exist.
    of: Option<Collection>,
    /// The commands whose values are visible.
    values: Commands,
    expiry_ms: Option<u64>,
}

/// A deliberate departure from the production code.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Flaw {
    None,
    /// As in release 0.6: an element takes the collection version that its writer has read, and
    /// replicas do not derive the metadata record from it.
    VersionFromRead,
    /// A replica adds its reap watermark to a record that it derives.
    ReapWatermarkOnDerivedRecord,
    /// An element at or below the reap watermark creates a record.
    RecordBelowReapWatermark,
    /// A replica also derives a metadata record from an element's tombstone.
    RemovalImpliesRecord,
    /// A TTL does not cap the version.
    NoTtlCap,
    /// A new TTL deletes an expired collection only up to the old expiry's timestamp.
    WatermarkAtExpiryTimestamp,
    /// Each increment gives the counter's element a new version, instead of keeping its version.
    FreshCounterVersion,
    /// A merge that replaces an expiry turns the old one into a delete watermark.
    MergeFinalizesExpiry,
}

/// Returns the expiry time of a TTL of `periods` that is set at `wall_ms`.
fn expiry_ms(wall_ms: u64, periods: u64) -> u64 {
    wall_ms.max((wall_ms / PERIOD_MS + periods) * PERIOD_MS)
}
