//! The version of the stored data format.

/// The format in which an evaluation may write. Data of an earlier format is always readable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub enum Format {
    /// Only records that every release can read and maintain, so that nodes can be downgraded.
    #[default]
    V1,
    /// The format of new clusters, and of existing ones after `rkv cluster upgrade`.
    V2,
}

impl Format {
    /// Returns whether this format makes a command write in proportion to the size of its key,
    /// where a later format does not. `args` start with the command name.
    pub fn is_costly_for(self, args: &[bytes::Bytes]) -> bool {
        let has = |word: &str| {
            args.iter()
                .any(|it| it.eq_ignore_ascii_case(word.as_bytes()))
        };
        let name = crate::command::find(args).map_or("", |spec| spec.name);
        self == Format::V1
            && match name {
                "rename" | "renamenx" | "ltrim" | "xtrim" => true,
                "append" | "setrange" | "setbit" | "bitfield" => true,
                "xadd" => has("maxlen") || has("minid"),
                "xgroup" | "xgroup|destroy" => has("destroy"),
                name => name.starts_with("zremrange"),
            }
    }
}
