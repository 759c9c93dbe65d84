//! Parses the first line of a script (`#!lua flags=no-writes`) or of a library (`#!lua name=x`).

use bytes::Bytes;
use rkv_resp::Args;
use rkv_resp::error::printable;
use rkv_resp::frame::inline;

/// The maximum number of words in a shebang line.
const MAX_WORDS: usize = 64;
/// The maximum length of a shebang line. Routing a request parses it, outside any budget.
const MAX_LINE_BYTES: usize = 4 << 10;

pub(crate) const INVALID_NAME: &str = "ERR Library names can only contain letters, numbers, or \
    underscores(_) and must be at least one character long";

/// The flags that a script or function declares.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Flags(u8);

/// The names of the flags, by bit position. Function libraries are stored with these bits.
const NAMES: [&str; 5] = [
    "no-writes",
    "allow-oom",
    "allow-stale",
    "no-cluster",
    "allow-cross-slot-keys",
];

impl Flags {
    const NO_WRITES: u8 = 1;
    const ALLOW_OOM: u8 = 1 << 1;
    const NO_CLUSTER: u8 = 1 << 3;

    /// Returns the flags in the shebang of a script. `None` if it has none, or an invalid one.
    #[inline]
    pub fn of_script(source: &Bytes) -> Option<Flags> {
        match source.starts_with(b"#!") {
            true => parse_script(source).ok()?.0,
            false => None,
        }
    }

    /// Returns these flags and the one called `name`. `None` if there is no such flag.
    pub fn with(self, name: &[u8]) -> Option<Flags> {
        let bit = NAMES.iter().position(|it| it.as_bytes() == name)?;
        Some(Flags(self.0 | 1 << bit))
    }

    /// Returns the names of the flags, in Redis's order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let names = NAMES.into_iter().enumerate();
        names.filter_map(move |(bit, name)| (self.0 & 1 << bit != 0).then_some(name))
    }

    /// Returns whether the script may write, which it may unless it declares `no-writes`.
    pub fn may_write(self) -> bool {
        self.0 & Flags::NO_WRITES == 0
    }

    /// Returns whether the script may start when its database is out of memory: it declares
    /// `allow-oom` or `no-writes`.
    pub fn allows_oom(self) -> bool {
        self.0 & (Flags::ALLOW_OOM | Flags::NO_WRITES) != 0
    }

    /// Returns whether the script may run on sharded data, which it may unless it declares
    /// `no-cluster`.
    pub fn allows_cluster(self) -> bool {
        self.0 & Flags::NO_CLUSTER == 0
    }

    /// Encodes the flags.
    pub fn to_byte(self) -> u8 {
        self.0
    }

    /// Decodes the output of [`Flags::to_byte`].
    pub fn from_byte(byte: u8) -> Flags {
        Flags(byte)
    }
}

/// Returns the words of the first line, and the rest including the line break, so that line numbers
/// stay correct. `None` if the line is malformed.
fn split(source: &Bytes) -> Option<(Args, &[u8])> {
    let mut line = source.iter().take(MAX_LINE_BYTES);
    let end = line.position(|byte| *byte == b'\n')?;
    let words = inline::words(&source.slice(..end), MAX_WORDS).ok()?;
    Some((words, &source[end..]))
}

/// Returns the flags of a script, if it has a shebang, and its Lua code. Fails with the text of the
/// error reply.
pub(crate) fn parse_script(source: &Bytes) -> Result<(Option<Flags>, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Ok((None, source));
    }
    let (words, code) = split(source).ok_or("ERR Invalid script shebang")?;
    if words[0] != "#!lua" {
        let engine = printable(&words[0]);
        return Err(format!("ERR Unexpected engine in script shebang: {engine}"));
    }
    let mut flags = Flags::default();
    for word in &words[1..] {
        let unknown = || format!("ERR Unknown lua shebang option: {}", printable(word));
        let names = word.strip_prefix(b"flags=").ok_or_else(unknown)?;
        for name in names.split(|it| *it == b',').filter(|_| !names.is_empty()) {
            let unknown = || format!("ERR Unexpected flag in script shebang: {}", printable(name));
            flags = flags.with(name).ok_or_else(unknown)?;
        }
    }
    Ok((Some(flags), code))
}

/// Returns the name of a library and its Lua code. Fails with the text of the error reply.
pub(crate) fn parse_library(source: &Bytes) -> Result<(String, &[u8]), String> {
    if !source.starts_with(b"#!") {
        return Err("ERR Missing library metadata".to_owned());
    }
    let (words, code) = split(source).ok_or("ERR Invalid library metadata")?;
    let mut name = None;
    for word in &words[1..] {
        let value = word.split_at_checked(5);
        let Some((_, value)) = value.filter(|(key, _)| key.eq_ignore_ascii_case(b"name=")) else {
            return Err(format!(
                "ERR Invalid metadata value given: {}",
                printable(word)
            ));
        };
        if name.replace(value).is_some() {
            let text = "ERR Invalid metadata value, name argument was given multiple times";
            return Err(text.to_owned());
        }
    }
    let name = name.ok_or("ERR Library name was not given")?;
    let name = valid_name(name).ok_or(INVALID_NAME)?;
    match &words[0][2..] {
        engine if engine.eq_ignore_ascii_case(b"lua") => Ok((name, code)),
        engine => Err(format!("ERR Engine '{}' not found", printable(engine))),
    }
}

/// Returns `name` if it is a valid name for a library or a function.
pub(crate) fn valid_name(name: &[u8]) -> Option<String> {
    let is_valid = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    (!name.is_empty() && name.iter().all(is_valid)).then(|| String::from_utf8_lossy(name).into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn script_flags_are_parsed() {
        for (source, expected) in [
            ("return 1", Ok(None)),
            ("#!lua\n", Ok(Some(""))),
            ("#!lua flags=\n", Ok(Some(""))),
            (
                "#!lua  flags=allow-oom,no-writes flags=no-cluster\r\n",
                Ok(Some("no-writes allow-oom no-cluster")),
            ),
            ("#!lua", Err("Invalid script shebang")),
            ("#!LUA\n", Err("Unexpected engine")),
            ("#!lua name=x\n", Err("Unknown lua shebang option")),
            ("#!lua flags=no-writes,\n", Err("Unexpected flag")),
        ] {
            let names = |flags: Flags| Vec::from_iter(flags.names()).join(" ");
            let parsed = parse_script(&source.into()).map(|(flags, _)| flags.map(names));
            match (&parsed, expected) {
                (Ok(names), Ok(expected)) => assert_eq!(names.as_deref(), expected),
                (Err(text), Err(expected)) => assert!(text.contains(expected), "{text}"),
                _ => panic!("{source}: {parsed:?}"),
            }
        }
    }

    #[test]
    fn library_name_is_parsed() {
        for source in ["#!lua name=a_1\r\nx", "#!LUA NAME=\"a_1\" \nx"] {
            let source = source.into();
            assert_eq!(parse_library(&source), Ok(("a_1".into(), &b"\nx"[..])));
        }
        for source in [
            "x",
            "#!\n",
            "#! name=a\n",
            "#!lua name=\n",
            "#!lua name=a-\n",
        ] {
            assert!(parse_library(&source.into()).is_err(), "{source}");
        }
    }
}
