//! Rejects the values that other nodes would reject in the peer handshake.
//!
//! A single node would start with them, and every join would then fail as if the network did.

use crate::Config;

/// Maximum length of a text in the handshake, which is part of the wire format.
const MAX_TEXT_BYTES: usize = 255;

impl Config {
    /// Returns an error message for each value that is too long.
    pub(crate) fn handshake_problems(&self) -> impl Iterator<Item = String> {
        let texts = [
            ("cluster.name", Some(&self.cluster.name)),
            ("advertise.peer", self.advertise.peer.as_ref()),
        ];
        texts.into_iter().filter_map(|(key, text)| {
            let bytes = text?.len();
            (bytes > MAX_TEXT_BYTES)
                .then(|| format!("{key} must have at most {MAX_TEXT_BYTES} bytes, not {bytes}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layers::Sources;

    #[test]
    fn overlong_cluster_name_is_rejected() {
        let load = |bytes| {
            Config::load(&Sources {
                file: None,
                environment: Vec::new(),
                sets: vec![format!("cluster.name={}", "x".repeat(bytes))],
            })
        };
        assert!(load(MAX_TEXT_BYTES).is_ok());
        let error = load(MAX_TEXT_BYTES + 1).err().unwrap().to_string();
        assert!(error.contains("at most 255 bytes"), "{error}");
    }
}
