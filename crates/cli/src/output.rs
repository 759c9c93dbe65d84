//! Writes results to stdout, and progress and errors to stderr.
//!
//! With `--json`, stdout contains only the JSON document.
//!
//! - [`table`], [`cluster`], [`plan`], [`can_stop`], [`time_format`]: render responses and times
//! - [`progress`]: reports on long transfers

pub(crate) mod can_stop;
pub(crate) mod cluster;
pub(crate) mod plan;
pub(crate) mod progress;
pub(crate) mod table;
pub(crate) mod time_format;

use std::io::{IsTerminal, Write};

use crate::failure::Failure;

/// A text style for headings, errors, success or warnings. The values are ANSI SGR codes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Colour {
    Bold = 1,
    Red = 31,
    Green = 32,
    Yellow = 33,
}

/// The output settings of a command.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Output {
    json: bool,
    quiet: bool,
    verbose: bool,
    colour: bool,
}

impl Output {
    /// Enables colour only if stdout is a terminal and `NO_COLOR` is unset or empty.
    pub(crate) fn new(json: bool, quiet: bool, verbose: bool) -> Output {
        let is_unwanted = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        Output {
            json,
            quiet,
            verbose,
            colour: !is_unwanted && std::io::stdout().is_terminal(),
        }
    }

    /// Returns whether `--json` was given.
    pub(crate) fn is_json(&self) -> bool {
        self.json
    }

    /// Returns whether `--verbose` was given without `--quiet`.
    pub(crate) fn is_verbose(&self) -> bool {
        self.verbose && !self.quiet
    }

    /// Returns whether stdout is a terminal.
    pub(crate) fn is_terminal(&self) -> bool {
        std::io::stdout().is_terminal()
    }

    /// Prints the result: `document` with `--json`, otherwise the output of `text`.
    pub(crate) fn result(
        &self,
        document: &str,
        text: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        if self.json {
            line(document)
        } else {
            raw(text().as_bytes())
        }
    }

    /// Writes raw bytes to stdout.
    pub(crate) fn bytes(&self, bytes: &[u8]) -> Result<(), Failure> {
        raw(bytes)
    }

    /// Prints a progress message to stderr, unless `--quiet` was given.
    pub(crate) fn inform(&self, text: &str) {
        if !self.quiet {
            // A closed stderr must not fail the command.
            let _ = writeln!(std::io::stderr(), "{text}");
        }
    }

    /// Prints a warning to stderr, even with `--quiet`.
    pub(crate) fn warn(&self, text: &str) {
        let _ = writeln!(std::io::stderr(), "warning: {text}");
    }

    /// Prints a line of a running report: to stdout, or to stderr with `--json`.
    pub(crate) fn report(&self, text: &str) {
        let _ = if self.json {
            writeln!(std::io::stderr(), "{text}")
        } else {
            writeln!(std::io::stdout(), "{text}")
        };
    }

    /// Prints a failure and returns its exit code.
    pub(crate) fn failure(&self, failure: &Failure) -> u8 {
        if self.json {
            let _ = line(failure.document());
        } else if !failure.message.is_empty() {
            let _ = writeln!(std::io::stderr(), "{}", failure_text(failure));
        }
        failure.kind.exit_code()
    }

    /// Returns a health state in its colour.
    pub(crate) fn health(&self, word: &str) -> String {
        let colour = match word {
            "ok" => Colour::Green,
            "degraded" => Colour::Yellow,
            _ => Colour::Red,
        };
        self.paint(colour, word)
    }

    /// Returns `text` in `colour`, if colour is enabled.
    pub(crate) fn paint(&self, colour: Colour, text: &str) -> String {
        match self.colour {
            true => format!("\x1b[{}m{text}\x1b[0m", colour as u8),
            false => text.to_owned(),
        }
    }
}

/// Returns the start of a key as printable text.
pub(crate) fn printable(key: &[u8]) -> String {
    const MAX_BYTES: usize = 200;
    let start = &key[..key.len().min(MAX_BYTES)];
    let text = match str::from_utf8(start) {
        Ok(text) if !text.contains(char::is_control) => text.to_owned(),
        _ => start.escape_ascii().to_string(),
    };
    text + if key.len() > MAX_BYTES { "..." } else { "" }
}

/// Renders a failure as human-readable text.
pub(crate) fn failure_text(failure: &Failure) -> String {
    let mut text = format!("error: {}", failure.message);
    if !failure.replicas.is_empty() {
        text.push('\n');
        text.push_str(table::replicas(&failure.replicas).trim_end());
        text.push_str("\nfor the state of these nodes and a remedy, run `rkv status`");
    }
    if failure.maybe_applied {
        text.push_str("\nthe operation may have been applied: check before retrying");
    }
    text
}

fn line(document: &str) -> Result<(), Failure> {
    raw(format!("{document}\n").as_bytes())
}

fn raw(bytes: &[u8]) -> Result<(), Failure> {
    let mut stdout = std::io::stdout().lock();
    stdout
        .write_all(bytes)
        .and_then(|()| stdout.flush())
        .map_err(|error| Failure::unwritable("stdout", &error))
}
