//! Decodes text files, whatever program saved them.
//!
//! Editors on Windows and PowerShell's `>` put a byte-order mark in front, or write UTF-16. Both say so in their first bytes.

use std::io;
use std::path::Path;

/// The text of the file at `path`, without a byte-order mark.
pub fn read(path: &Path) -> io::Result<String> {
    let text = decode(&std::fs::read(path)?).map_err(io::Error::other)?;
    // Some editors still end lines as the first Macintosh did.
    Ok(match text.contains('\n') {
        true => text,
        false => text.replace('\r', "\n"),
    })
}

/// The secret in the file at `path`: its line end does not count.
pub fn read_secret(path: &Path) -> io::Result<String> {
    read(path).map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Whether the file at `path` is UTF-8 and begins with a byte-order mark all the same.
pub fn has_mark(path: &Path) -> bool {
    std::fs::read(path).is_ok_and(|bytes| bytes.starts_with(UTF_8))
}

const UTF_8: &[u8] = b"\xef\xbb\xbf";

fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    let units = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let pairs = rest.chunks_exact(2);
        let is_whole = pairs.remainder().is_empty();
        let units: Vec<u16> = pairs.map(|pair| unit([pair[0], pair[1]])).collect();
        let text = String::from_utf16(&units).ok().filter(|_| is_whole);
        text.ok_or("it begins as UTF-16 and is none: save it as UTF-8")
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => units(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => units(rest, u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(UTF_8).unwrap_or(bytes);
            let text = std::str::from_utf8(bytes).map_err(|_| "it is no UTF-8: save it as such")?;
            match text.contains('\0') {
                true => Err("it holds bytes of value 0, as UTF-16 does: save it as UTF-8"),
                false => Ok(text.to_owned()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a secret that was saved on Windows is another one than the same secret saved on Linux.
    #[test]
    fn one_text_is_read_from_each_form() {
        let text = "geheim ü\r\n";
        let marked = |units: &dyn Fn(u16) -> [u8; 2]| -> Vec<u8> {
            let all = std::iter::once(0xfeff).chain(text.encode_utf16());
            all.flat_map(units).collect()
        };
        for bytes in [
            text.as_bytes().to_vec(),
            [UTF_8, text.as_bytes()].concat(),
            marked(&|unit| unit.to_le_bytes()),
            marked(&|unit| unit.to_be_bytes()),
        ] {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
        for bytes in [
            &b"\xff\xfea"[..],
            b"caf\xe9",
            b"a\0b\0",
            b"\xff\xfe\x00\xd8",
        ] {
            assert!(decode(bytes).unwrap_err().contains("UTF-8"), "{bytes:?}");
        }
    }
}
