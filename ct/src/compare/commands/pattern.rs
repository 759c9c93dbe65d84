//! Commands with placeholders for the keys and elements of [fixtures](super::fixtures).
//!
//! Words are separated by spaces. Single quotes keep a script together, with `\n` for a line break.
//!
//! | in a word | expands to |
//! |---|---|
//! | `$hash` at its start | a key of the fixture with that name |
//! | `$tmp` | a key of this request alone, which is deleted afterwards |
//! | `{i}` | the request's number within its batch |
//! | `{u}` | a number that increases with every request of the run |
//! | `{n}` | the number of elements per key |
//! | `{e}`, `{x}`, `{x+9}` | an element that the batch uses once; its index; that index plus 9 |
//! | `{low}`, `{high}` | such an element, counted from the start or the end of the key |
//! | `{r}` | a pseudo-random element |
//! | `{v}`, `{value}` | a new value of 100 bytes, or of the size of the string fixtures |
//! | `{reply}` | the reply to the workload's `first` command |
//! | `*N` at its end | N repetitions of the word |

use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use rkv_testkit::Rng;

use super::fixtures::{self, FIRST_ELEMENT, Shape};

/// A command's name and arguments.
pub(super) type Command = Vec<Bytes>;

/// A prime, so that its multiples visit every index once. They spread evenly at the sizes in use.
const INDEX_STRIDE: usize = 78_608_083;

/// A parsed command.
#[derive(Debug, Clone)]
pub(super) struct Pattern(Vec<Vec<Piece>>);

#[derive(Debug, Clone)]
enum Piece {
    Text(String),
    Key { fixture: String },
    Number(fn(&Request<'_>) -> usize),
    RandomElement,
    Value { bytes: fn(Shape) -> usize },
    Reply,
}

/// The values of the placeholders for one request.
#[derive(Debug, Clone, Copy)]
pub(super) struct Request<'a> {
    pub(super) shape: Shape,
    pub(super) number: usize,
    pub(super) unique: usize,
    pub(super) first_reply: &'a [u8],
}

impl Request<'_> {
    /// Returns the number of earlier requests of the batch that use the same key.
    fn ordinal(&self) -> usize {
        self.number / self.shape.keys
    }

    /// Returns an index other than the first and the last, whose ranks would be zero.
    fn index(&self) -> usize {
        1 + (self.ordinal() + 1) * INDEX_STRIDE % (self.shape.elements - 2)
    }
}

impl Pattern {
    /// Parses a command. Fails if it is empty or has an unknown placeholder.
    pub(super) fn parse(text: &str) -> Result<Pattern> {
        let mut words = Vec::new();
        for (at, part) in text.replace("$tmp", "tmp{i}").split('\'').enumerate() {
            if at % 2 == 1 {
                words.push(vec![Piece::Text(part.replace("\\n", "\n"))]);
                continue;
            }
            for word in part.split_whitespace() {
                let (word, count) = crate::template::repetitions(word);
                words.extend(std::iter::repeat_n(pieces(word)?, count));
            }
        }
        ensure!(!words.is_empty(), "a command is empty");
        Ok(Pattern(words))
    }

    /// Returns the names of the fixtures that the command uses.
    pub(super) fn fixtures(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flatten().filter_map(|piece| match piece {
            Piece::Key { fixture } => Some(fixture.as_str()),
            _ => None,
        })
    }

    pub(super) fn expand(&self, request: &Request<'_>) -> Command {
        let shape = request.shape;
        let mut rng = Rng(request.number as u64);
        let word = |pieces: &Vec<Piece>| {
            let mut word = String::new();
            for piece in pieces {
                let text = match piece {
                    Piece::Text(text) => text,
                    Piece::Key { fixture } => &fixtures::key(fixture, request.number % shape.keys),
                    Piece::Number(number) => &number(request).to_string(),
                    Piece::RandomElement => {
                        &(FIRST_ELEMENT as u64 + rng.below(shape.elements as u64)).to_string()
                    }
                    Piece::Value { bytes } => &fixtures::value(request.unique, bytes(shape)),
                    Piece::Reply => return Bytes::copy_from_slice(request.first_reply),
                };
                word.push_str(text);
            }
            word.into()
        };
        self.0.iter().map(word).collect()
    }
}

fn pieces(mut word: &str) -> Result<Vec<Piece>> {
    let mut pieces = Vec::new();
    if let Some(rest) = word.strip_prefix('$') {
        let (name, rest) = rest.split_at(rest.find(':').unwrap_or(rest.len()));
        let fixture = name.to_owned();
        pieces.push(Piece::Key { fixture });
        word = rest;
    }
    while let Some((text, rest)) = word.split_once('{') {
        let (name, rest) = rest.split_once('}').context("a brace is not closed")?;
        pieces.push(Piece::Text(text.to_owned()));
        pieces.push(match name {
            "i" => Piece::Number(|it| it.number),
            "u" => Piece::Number(|it| it.unique),
            "n" => Piece::Number(|it| it.shape.elements),
            "e" => Piece::Number(|it| FIRST_ELEMENT + it.index()),
            "x" => Piece::Number(|it| it.index()),
            "x+9" => Piece::Number(|it| it.index() + 9),
            "low" => Piece::Number(|it| FIRST_ELEMENT + it.ordinal()),
            "high" => Piece::Number(|it| FIRST_ELEMENT + it.shape.elements - 1 - it.ordinal()),
            "r" => Piece::RandomElement,
            "v" => Piece::Value { bytes: |_| 100 },
            "value" => Piece::Value {
                bytes: Shape::string_bytes,
            },
            "reply" => Piece::Reply,
            _ => bail!("unknown placeholder {name:?}"),
        });
        word = rest;
    }
    pieces.push(Piece::Text(word.to_owned()));
    Ok(pieces)
}
