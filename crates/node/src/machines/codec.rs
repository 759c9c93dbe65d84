//! Encodes and decodes the commands, replies and states of user-defined state machines.

use bytes::Bytes;
use rkv_client::Data;

/// Maximum length of a decode error, which may quote the value that it failed at.
const MAX_ERROR_CHARS: usize = 300;

pub(crate) fn encode(value: &impl Data) -> Result<Bytes, String> {
    rkv_client::typed::encode(value).map_err(|error| error.to_string())
}

/// Decodes the value at the start of `bytes`. The error names `description` and the field that
/// failed.
///
/// Trailing bytes are ignored: a merging state may be followed by its deletion time, and logs may
/// hold commands that were accepted with trailing bytes.
pub(crate) fn decode<T: Data>(bytes: &[u8], description: &str) -> Result<T, String> {
    rmp_serde::from_slice(bytes).map_err(|error| {
        // Tracking the path allocates, so only a failed decode is repeated with it.
        let mut deserializer = rmp_serde::Deserializer::from_read_ref(bytes);
        let text = match serde_path_to_error::deserialize::<_, T>(&mut deserializer) {
            Err(tracked) if tracked.path().iter().next().is_some() => {
                format!(
                    "cannot decode {description} at field `{}`: {error}",
                    tracked.path()
                )
            }
            _ => format!("cannot decode {description}: {error}"),
        };
        text.chars().take(MAX_ERROR_CHARS).collect()
    })
}
