//! Sends lines of JSON to a node, many in a request.
//!
//! What a node could not write is sent again for a while, as it does no harm to write the same twice. Pieces of lists and streams are the
//! exception: each goes alone, and only if it is known that nothing was written is it sent again.

use std::time::{Duration, Instant};

use serde::Deserialize;

use super::super::api::Node;
use super::super::export::may_pass;
use super::super::failure::Failure;
use rkv_api::documents::Imported;
use rkv_api::records::json;

/// So much goes in one request; a single line may be longer.
const TOGETHER_BYTES: usize = 1 << 20;
/// How long a node may take to write it.
const WITHIN: Duration = Duration::from_secs(120);
/// So long the same is sent again before it counts as failed.
const TRIED_FOR: Duration = Duration::from_secs(60);
const TRY_AGAIN: Duration = Duration::from_millis(500);

/// What has been sent.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Sent {
    pub(crate) keys: u64,
    pub(crate) bytes: u64,
    /// Lines that the node left out, as their time had come.
    pub(crate) ended: u64,
}

/// Lines on their way into a keyspace.
pub(crate) struct Sending<'a> {
    node: &'a Node,
    keyspace: &'a str,
    body: Vec<u8>,
    /// Where each line of the body stands in its file, if it is of one.
    numbers: Vec<Option<u64>>,
    sent: Sent,
}

/// The place in the body that an error is about.
#[derive(Deserialize)]
struct Inside {
    line: Option<usize>,
}

#[derive(Deserialize)]
struct Document {
    error: Inside,
}

impl<'a> Sending<'a> {
    pub(crate) fn to(node: &'a Node, keyspace: &'a str) -> Sending<'a> {
        Sending {
            node,
            keyspace,
            body: Vec::new(),
            numbers: Vec::new(),
            sent: Sent::default(),
        }
    }

    pub(crate) fn sent(&self) -> Sent {
        self.sent
    }

    /// Sends a line, now or with those behind it. `number` is its place in a file.
    pub(crate) fn push(&mut self, number: Option<u64>, line: &[u8]) -> Result<(), Failure> {
        let line = line.trim_ascii_end();
        let is_piece = has_word(line, b"\"continued\"");
        if is_piece || self.body.len() + line.len() > TOGETHER_BYTES {
            self.flush(false)?;
        }
        self.body.extend_from_slice(line);
        self.body.push(b'\n');
        self.numbers.push(number);
        self.sent.keys += u64::from(!json::continues(line));
        match is_piece {
            true => self.flush(true),
            false => Ok(()),
        }
    }

    /// Sends what is left.
    pub(crate) fn finish(mut self) -> Result<Sent, Failure> {
        self.flush(false)?;
        Ok(self.sent)
    }

    fn flush(&mut self, is_piece: bool) -> Result<(), Failure> {
        let (query, begun) = ([("keyspace", self.keyspace)], Instant::now());
        while !self.numbers.is_empty() {
            let answer = self.node.write("/v1/import", &query, &self.body, WITHIN);
            match answer {
                Ok(answer) => {
                    let imported: Imported = answer.read()?;
                    self.sent.ended += imported.ended;
                    self.sent.bytes += self.body.len() as u64;
                    self.body.clear();
                    self.numbers.clear();
                }
                Err(failure) => {
                    let may_repeat = !(is_piece && failure.maybe_applied);
                    if !may_repeat || !may_pass(&failure) || begun.elapsed() > TRIED_FOR {
                        return Err(self.told(&failure));
                    }
                    std::thread::sleep(TRY_AGAIN);
                }
            }
        }
        Ok(())
    }

    /// The failure, with the line or key that it is about.
    fn told(&self, failure: &Failure) -> Failure {
        let document = serde_json::from_str::<Document>(failure.document()).ok();
        let place = document.and_then(|it| it.error.line);
        // Of a body that was refused as a whole it is the only line.
        let only = (self.numbers.len() == 1).then_some(1);
        let Some(at) = place.or(only).and_then(|line| line.checked_sub(1)) else {
            return failure.clone();
        };
        let number = self.numbers.get(at).copied().flatten();
        let line = self.body.split(|byte| *byte == b'\n').nth(at);
        let which = match (number, line.and_then(json::key_of)) {
            (Some(number), _) => format!("line {number}"),
            (None, Some(key)) => format!("key '{}'", key.escape_ascii()),
            (None, None) => return failure.clone(),
        };
        failure.about(&which, number)
    }
}

fn has_word(line: &[u8], word: &[u8]) -> bool {
    line.windows(word.len()).any(|it| it == word)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: who imports a million lines is told that one of them is wrong, and not which.
    #[test]
    fn errors_name_the_line_of_the_file() {
        let node = Node::plain("http://127.0.0.1:1", None);
        let mut sending = Sending::to(&node, "default");
        for (number, line) in [(3, r#"{"key":"a","value":"1"}"#), (7, r#"{"key":"b"}"#)] {
            sending.push(Some(number), line.as_bytes()).unwrap();
        }
        let text =
            r#"{"error":{"kind":"usage","reason":"bad_line","message":"no value","line":2}}"#;
        let told = sending.told(&Failure::from_document(text).unwrap());
        assert_eq!(told.message, "line 7: no value");
        assert!(
            told.document().contains(r#""line":7"#),
            "{}",
            told.document()
        );
        sending.numbers = vec![None, None];
        let told = sending.told(&Failure::from_document(text).unwrap());
        assert_eq!(told.message, "key 'b': no value");
        sending.numbers.clear();
    }
}
