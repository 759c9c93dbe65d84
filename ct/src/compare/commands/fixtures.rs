//! The keys on which the workloads run, fresh or after churn.
//!
//! Both ages have the same elements. A churned collection once had a second element beside each of
//! them, and its values have been overwritten.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use anyhow::{Result, bail};
use bytes::Bytes;

use super::pattern::Command;
use crate::compare::load::text;

/// The number of a key's first element. All numbers have six digits, so they also sort as text.
pub(super) const FIRST_ELEMENT: usize = 100_000;
/// Maximum number of elements that one command loads.
const CHUNK_ELEMENTS: usize = 100;
const MAX_VALUE_BYTES: usize = 200_000;

/// The size of every fixture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::compare) struct Shape {
    /// The number of equal keys over which a batch is spread.
    pub(super) keys: usize,
    /// Elements per key.
    pub(super) elements: usize,
}

impl Shape {
    /// Returns a shape with enough keys that a batch consumes at most a quarter of each.
    pub(in crate::compare) const fn new(elements: usize) -> Shape {
        let keys = (4 * super::MAX_BATCH_REQUESTS).div_ceil(elements);
        Shape { keys, elements }
    }

    pub(super) fn string_bytes(self) -> usize {
        10 * self.elements
    }
}

/// The history of a fixture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Age {
    Fresh,
    Churned,
}

/// The commands that build fixtures.
#[derive(Debug, Default)]
pub(super) struct Script {
    pub(super) load: Vec<Command>,
    /// Follows `load`. Empty for fresh fixtures.
    pub(super) churn: Vec<Command>,
}

pub(super) fn key(fixture: &str, number: usize) -> String {
    format!("{fixture}:{number}")
}

/// Returns an incompressible value that starts with `number`.
pub(super) fn value(number: usize, bytes: usize) -> String {
    static TEXT: LazyLock<String> = LazyLock::new(|| text(MAX_VALUE_BYTES));
    let prefix = number.to_string();
    let rest = &TEXT[number * 101 % (MAX_VALUE_BYTES - bytes)..][..bytes - prefix.len()];
    prefix + rest
}

/// Returns the commands that build these fixtures. Fails if a name is unknown.
pub(super) fn script(names: &BTreeSet<&str>, shape: Shape, age: Age) -> Result<Script> {
    let mut script = Script::default();
    for name in names {
        for number in 0..shape.keys {
            // A fixture named `other...` shares half of its elements with its namesake.
            let (kind, first) = match name.strip_prefix("other") {
                Some(kind) => (kind, FIRST_ELEMENT + shape.elements / 2),
                None => (*name, FIRST_ELEMENT),
            };
            let mut builder = Builder {
                script: &mut script,
                elements: (first..first + shape.elements).collect(),
                is_churned: age == Age::Churned,
            };
            builder.build(kind, &key(name, number), shape)?;
        }
    }
    Ok(script)
}

/// Adds the commands for one key to a script.
struct Builder<'a> {
    script: &'a mut Script,
    elements: Vec<usize>,
    is_churned: bool,
}

impl Builder<'_> {
    fn build(&mut self, kind: &str, key: &str, shape: Shape) -> Result<()> {
        let string = || value(0, shape.string_bytes());
        let on_key = |names: [&str; 2]| names.map(|name| format!("{name} {key}"));
        match kind {
            "counter" => self.write(&format!("SET {key} 1000000000")),
            "string" => self.write(&format!("SET {key} {}", string())),
            "volatile" => self.write(&format!("SET {key} {} EX 1000000", string())),
            "bitmap" => self.write(&format!("SETRANGE {key} 0 {}", string())),
            "tinyset" => self.write(&format!("SADD {key} m{FIRST_ELEMENT} a b c")),
            "keys" => {
                let commands = ["MSET", "DEL"].map(str::to_owned);
                let pair = |name: &str, number| format!("{name} {}", value(number, 100));
                self.collection(commands, &format!("{key}:"), pair);
            }
            "hash" | "ttlhash" => {
                let pair = |name: &str, number| format!("{name} 1000000000{number}");
                self.collection(on_key(["HSET", "HDEL"]), "f", pair);
                if kind == "ttlhash" {
                    for fields in self.chunks(|number| format!("f{number}")) {
                        let count = fields.split(' ').count();
                        self.write(&format!("HEXPIRE {key} 900000 FIELDS {count} {fields}"));
                    }
                }
            }
            "set" | "pool" => {
                self.collection(on_key(["SADD", "SREM"]), "m", |name, _| name.to_owned());
            }
            "zset" => {
                let pair = |name: &str, number| format!("{number} {name}");
                self.collection(on_key(["ZADD", "ZREM"]), "m", pair);
            }
            "lex" => self.collection(on_key(["ZADD", "ZREM"]), "m", |name, _| format!("0 {name}")),
            "geo" => self.collection(on_key(["GEOADD", "ZREM"]), "m", grid_point),
            "hll" => {
                for members in self.chunks(|number| format!("m{number}")) {
                    self.write(&format!("PFADD {key} {members}"));
                }
            }
            "list" => self.list(key),
            "stream" | "queue" | "capped" => self.stream(key, kind == "stream"),
            _ => bail!("unknown fixture {kind:?}"),
        }
        Ok(())
    }

    /// Builds a collection of named elements. `arguments` gets an element's name and number.
    fn collection(
        &mut self,
        [add, remove]: [String; 2],
        prefix: &str,
        arguments: impl Fn(&str, usize) -> String,
    ) {
        if self.is_churned {
            // The former elements have the names of the final ones, but other values or scores.
            for suffix in ["", "x"] {
                let former = |number| arguments(&format!("{prefix}{number}{suffix}"), number + 1);
                for chunk in self.chunks(former) {
                    self.load(&format!("{add} {chunk}"));
                }
            }
            for chunk in self.chunks(|number| format!("{prefix}{number}x")) {
                self.finish(&format!("{remove} {chunk}"));
            }
        }
        for chunk in self.chunks(|number| arguments(&format!("{prefix}{number}"), number)) {
            self.finish(&format!("{add} {chunk}"));
        }
    }

    fn list(&mut self, key: &str) {
        let extra = if self.is_churned { " x" } else { "" };
        for chunk in self.chunks(|number| format!("{number}{}", extra.repeat(number % 3))) {
            self.load(&format!("RPUSH {key} {chunk}"));
        }
        if self.is_churned {
            // Single removals follow the bulk one, which could renumber the list.
            self.finish(&format!("LREM {key} {} x", self.elements.len() / 2 - 4));
            self.finish(&format!("LREM {key} -{} x", self.elements.len() / 2 - 4));
            for _ in 0..10 {
                self.finish(&format!("LREM {key} 1 x"));
            }
        }
    }

    /// Builds a stream whose group `g` has read all entries, which may still be pending.
    fn stream(&mut self, key: &str, is_pending: bool) {
        for number in self.elements.clone() {
            for sequence in 0..=u8::from(self.is_churned) {
                self.load(&format!("XADD {key} {number}-{sequence} f {number}"));
            }
        }
        let last_read = if is_pending { "0" } else { "$" };
        self.load(&format!("XGROUP CREATE {key} g {last_read}"));
        self.load(&format!("XREADGROUP GROUP g c STREAMS {key} >"));
        if self.is_churned {
            for ids in self.chunks(|number| format!("{number}-1")) {
                self.finish(&format!("XACK {key} g {ids}"));
                self.finish(&format!("XDEL {key} {ids}"));
            }
        }
    }

    /// Returns the arguments for all elements, divided among several commands.
    fn chunks(&self, arguments: impl Fn(usize) -> String) -> Vec<String> {
        let all = Vec::from_iter(self.elements.iter().copied().map(arguments));
        all.chunks(CHUNK_ELEMENTS).map(|it| it.join(" ")).collect()
    }

    fn load(&mut self, line: &str) {
        self.script.load.push(words(line));
    }

    /// Adds a command to the last stage of the script.
    fn finish(&mut self, line: &str) {
        match self.is_churned {
            true => self.script.churn.push(words(line)),
            false => self.load(line),
        }
    }

    /// Adds a command to every stage of the script.
    fn write(&mut self, line: &str) {
        self.load(line);
        if self.is_churned {
            self.finish(line);
        }
    }
}

/// Returns GEOADD's arguments for a grid with 100 columns and about a kilometre between points.
fn grid_point(name: &str, number: usize) -> String {
    let row = (number - FIRST_ELEMENT) / 100;
    format!(
        "10.{:02} {}.{:02} {name}",
        number % 100,
        50 + row / 100,
        row % 100
    )
}

pub(super) fn words(line: &str) -> Command {
    line.split(' ')
        .map(|word| Bytes::copy_from_slice(word.as_bytes()))
        .collect()
}
