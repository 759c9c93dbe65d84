//! The type bytes of values and the opcodes of files.

pub(crate) const STRING: u8 = 0;
pub(crate) const LIST: u8 = 1;
pub(crate) const SET: u8 = 2;
pub(crate) const SORTED_SET_TEXT: u8 = 3;
pub(crate) const HASH: u8 = 4;
pub(crate) const SORTED_SET: u8 = 5;
pub(crate) const MODULE: u8 = 7;
pub(crate) const HASH_ZIPMAP: u8 = 9;
pub(crate) const LIST_ZIPLIST: u8 = 10;
pub(crate) const SET_INTSET: u8 = 11;
pub(crate) const SORTED_SET_ZIPLIST: u8 = 12;
pub(crate) const HASH_ZIPLIST: u8 = 13;
pub(crate) const LIST_OF_ZIPLISTS: u8 = 14;
pub(crate) const STREAM: u8 = 15;
pub(crate) const HASH_LISTPACK: u8 = 16;
pub(crate) const SORTED_SET_LISTPACK: u8 = 17;
pub(crate) const LIST_OF_LISTPACKS: u8 = 18;
/// Adds the counters of the stream and its groups.
pub(crate) const STREAM_COUNTERS: u8 = 19;
pub(crate) const SET_LISTPACK: u8 = 20;
/// Adds the active time of consumers.
pub(crate) const STREAM_ACTIVE_TIME: u8 = 21;

// From here on, Redis and Valkey assign different meanings.

pub(crate) const VALKEY_HASH_TTL: u8 = 22;
/// Written by the release candidates of Redis 7.4, as is the next.
pub(crate) const HASH_ABSOLUTE_TTL: u8 = 22;
pub(crate) const HASH_LISTPACK_TTL_ONLY: u8 = 23;
pub(crate) const HASH_TTL: u8 = 24;
pub(crate) const HASH_LISTPACK_TTL: u8 = 25;
/// Adds the IDs that `XADD ... IDMP` remembers.
pub(crate) const STREAM_IDEMPOTENCY: u8 = 26;
/// Adds the pending entries that XNACK has released.
pub(crate) const STREAM_RELEASED: u8 = 27;
pub(crate) const ARRAY: u8 = 28;

/// The only opcode below [`FIRST_OPCODE`]: Redis Enterprise's access time of the next key.
pub(crate) const ENTERPRISE_ACCESS_TIME: u8 = 107;

/// Bytes from here on are opcodes, which no key follows.
pub(crate) const FIRST_OPCODE: u8 = 240;
/// Redis only: data that modules attach to the next key.
pub(crate) const KEY_METADATA: u8 = 243;
pub(crate) const SLOT_SIZES: u8 = 244;
pub(crate) const FUNCTION: u8 = 245;
/// Written by the release candidates of Redis 7.0.
pub(crate) const PRE_RELEASE_FUNCTION: u8 = 246;
pub(crate) const MODULE_DATA: u8 = 247;
pub(crate) const IDLE_TIME: u8 = 248;
pub(crate) const FREQUENCY: u8 = 249;
pub(crate) const PROPERTY: u8 = 250;
pub(crate) const DATABASE_SIZES: u8 = 251;
pub(crate) const EXPIRY_MS: u8 = 252;
pub(crate) const EXPIRY_SECONDS: u8 = 253;
pub(crate) const SELECT: u8 = 254;
pub(crate) const END: u8 = 255;

/// The first format version of Valkey's own. Lower ones are those of Redis.
pub(crate) const VALKEY_VERSION: u16 = 80;

/// The flags of an entry in a stream's listpack.
pub(crate) const ENTRY_IS_DELETED: i64 = 1;
pub(crate) const ENTRY_HAS_SAME_FIELDS: i64 = 2;
