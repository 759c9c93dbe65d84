//! Decodes text files in UTF-8 or UTF-16.
//!
//! Windows editors and PowerShell's `>` add a byte-order mark or write UTF-16. The first bytes of
//! the file identify both.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The maximum size of a configuration or a secret.
const MAX_BYTES: usize = 64 << 20;

/// Reads the file at `path` as text, without its byte-order mark.
pub fn read(path: &Path) -> io::Result<String> {
    from_bytes(&read_bytes(path, MAX_BYTES)?)
}

/// Reads a file, a pipe or a device. Fails as soon as it exceeds `max_bytes`.
pub(crate) fn read_bytes(path: &Path, max_bytes: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(max_bytes as u64 + 1)
        .read_to_end(&mut bytes)?;
    match bytes.len() > max_bytes {
        true => Err(io::Error::other(format!(
            "the file exceeds {} MiB",
            max_bytes >> 20
        ))),
        false => Ok(bytes),
    }
}

/// Like [`read`], for the contents of a file.
pub(crate) fn from_bytes(bytes: &[u8]) -> io::Result<String> {
    let text = decode(bytes).map_err(io::Error::other)?;
    // Some editors still use the classic Mac OS line ending, a bare CR.
    Ok(match text.contains('\n') {
        true => text,
        false => text.replace('\r', "\n"),
    })
}

/// Reads a secret from the file at `path`, without trailing newlines.
pub fn read_secret(path: &Path) -> io::Result<String> {
    read(path).map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
}

/// Returns whether the file at `path` starts with a UTF-8 byte-order mark.
pub fn has_mark(path: &Path) -> bool {
    read_bytes(path, MAX_BYTES).is_ok_and(|bytes| bytes.starts_with(UTF_8))
}

const UTF_8: &[u8] = b"\xef\xbb\xbf";

fn decode(bytes: &[u8]) -> Result<String, &'static str> {
    let units = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, remainder) = rest.as_chunks::<2>();
        let is_whole = remainder.is_empty();
        let units: Vec<u16> = pairs.iter().copied().map(unit).collect();
        let text = String::from_utf16(&units).ok().filter(|_| is_whole);
        text.ok_or("the file starts with a UTF-16 mark but is invalid: save it as UTF-8")
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => units(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => units(rest, u16::from_be_bytes),
        _ => {
            let bytes = bytes.strip_prefix(UTF_8).unwrap_or(bytes);
            let text = std::str::from_utf8(bytes)
                .map_err(|_| "the file is not valid UTF-8: save it as UTF-8")?;
            match text.contains('\0') {
                true => Err("the file contains NUL bytes and may be UTF-16: save it as UTF-8"),
                false => Ok(text.to_owned()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_encodings_decode_to_the_same_text() {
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
