//! Generates numbered commands from one-line templates, for loading and ageing data.
//!
//! Words are separated by spaces; single quotes keep a script together.
//!
//! | in a word | expands to |
//! |---|---|
//! | `{i}` | the command's number, from 0 |
//! | `{i+N}` | that number plus N |
//! | `{rN}` | a pseudo-random number below N |
//! | `<N>` | N bytes of text that compress to about half |
//! | `*N` at its end | N repetitions of the word |

use anyhow::{Context, Result, ensure};
use xxhash_rust::xxh3::xxh3_64;

use crate::processes::{Redis, Reply};

/// Maximum number of commands in one pipeline.
const PIPELINE_COMMANDS: usize = 100;
/// A pipeline ends once its commands reach this size.
const PIPELINE_BYTES: usize = 1 << 20;

/// A parsed template.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Template(Vec<Vec<Piece>>);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Piece {
    Text(String),
    Number { offset: u64 },
    Random { below: u64 },
    Filler { bytes: usize },
}

impl Template {
    /// Parses a template. Fails if a placeholder is malformed.
    pub fn parse(text: &str) -> Result<Template> {
        let mut words = Vec::new();
        for (at, part) in text.split('\'').enumerate() {
            if at % 2 == 1 {
                words.push(vec![Piece::Text(part.to_owned())]);
                continue;
            }
            for word in part.split_whitespace() {
                let (word, count) = repetitions(word);
                let pieces = pieces(word).with_context(|| format!("invalid word {word:?}"))?;
                words.extend(std::iter::repeat_n(pieces, count));
            }
        }
        ensure!(!words.is_empty(), "the template is empty");
        Ok(Template(words))
    }

    /// Returns the command with this number. The same number always gives the same command.
    pub fn command(&self, number: u64) -> Vec<String> {
        let mut state = number;
        let mut random = || {
            state = xxh3_64(&state.to_le_bytes());
            state
        };
        let word = |pieces: &Vec<Piece>| {
            let mut word = String::new();
            for piece in pieces {
                match piece {
                    Piece::Text(text) => word.push_str(text),
                    Piece::Number { offset } => word.push_str(&(number + offset).to_string()),
                    Piece::Random { below } => word.push_str(&(random() % below).to_string()),
                    Piece::Filler { bytes } => {
                        let end = word.len() + bytes;
                        while word.len() < end {
                            word.push_str(&format!("{:016x}", random()));
                        }
                        word.truncate(end);
                    }
                }
            }
            word
        };
        self.0.iter().map(word).collect()
    }
}

/// Splits `word*N` into the word and N, which is 1 without that suffix.
pub(crate) fn repetitions(word: &str) -> (&str, usize) {
    let repeated = word.rsplit_once('*');
    let repeated = repeated.and_then(|(word, count)| Some((word, count.parse().ok()?)));
    repeated.unwrap_or((word, 1))
}

fn pieces(mut word: &str) -> Option<Vec<Piece>> {
    let mut pieces = Vec::new();
    while let Some(at) = word.find(['{', '<']) {
        let (text, rest) = word.split_at(at);
        let (placeholder, rest) = rest.split_once(['}', '>'])?;
        pieces.push(Piece::Text(text.to_owned()));
        pieces.push(if placeholder == "{i" {
            Piece::Number { offset: 0 }
        } else if let Some(offset) = placeholder.strip_prefix("{i+") {
            let offset = offset.parse().ok()?;
            Piece::Number { offset }
        } else if let Some(below) = placeholder.strip_prefix("{r") {
            let below = below.parse().ok().filter(|below| *below > 0)?;
            Piece::Random { below }
        } else {
            let bytes = placeholder.strip_prefix('<')?.parse().ok()?;
            Piece::Filler { bytes }
        });
        word = rest;
    }
    pieces.push(Piece::Text(word.to_owned()));
    Some(pieces)
}

/// Sends the commands in pipelines and returns the first error reply, if any. Stops after the
/// pipeline that contains it.
pub fn send_all(
    redis: &mut Redis,
    mut commands: impl Iterator<Item = Vec<String>>,
) -> Result<Option<String>> {
    loop {
        let (mut pipeline, mut bytes) = (Vec::new(), 0);
        while pipeline.len() < PIPELINE_COMMANDS
            && bytes < PIPELINE_BYTES
            && let Some(command) = commands.next()
        {
            bytes += command.iter().map(String::len).sum::<usize>();
            pipeline.push(command);
        }
        if pipeline.is_empty() {
            return Ok(None);
        }
        if let Some(error) = redis.pipeline(&pipeline)?.iter().find_map(first_error) {
            return Ok(Some(error));
        }
    }
}

/// Finds an error in a reply, or among the replies of a transaction.
fn first_error(reply: &Reply) -> Option<String> {
    match reply {
        Reply::Error(text) => Some(text.clone()),
        Reply::Array(replies) => replies.iter().find_map(first_error),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placeholders_expand() -> Result<()> {
        let template = Template::parse("EVAL 'return {1} < 2' k{i}:{i+10} {r1} * a*2 <20>")?;
        let command = template.command(5);
        let expected = ["EVAL", "return {1} < 2", "k5:15", "0", "*", "a", "a"];
        assert_eq!(command[..7], expected);
        assert_eq!(command[7].len(), 20);
        assert_eq!(command, template.command(5));
        assert_ne!(command[7], template.command(6)[7]);
        Ok(())
    }

    #[test]
    fn malformed_placeholders_are_rejected() {
        for text in ["", "GET {i", "GET {r0}", "GET {x}", "SET k <many>"] {
            assert!(Template::parse(text).is_err(), "{text}");
        }
    }
}
