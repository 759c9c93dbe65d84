//! Splits a `redis.conf` into directives, and parses their arguments.
//!
//! As in Redis, a comment takes a whole line, and words are quoted like those of an inline command.

use std::path::{Path, PathBuf};

use rkv_resp::frame::inline;

/// One line of a file.
#[derive(Clone, PartialEq, Eq)]
pub struct Directive {
    /// Its name, in lowercase.
    pub name: String,
    /// At least one argument. Any of them may be a secret.
    pub args: Vec<Vec<u8>>,
    /// The file that contains it.
    pub file: PathBuf,
    /// Its line number, from 1.
    pub line: usize,
}

/// Returns the directives in `text`, which is the content of `file`.
pub fn parse(text: &str, file: &Path) -> impl Iterator<Item = Result<Directive, String>> {
    // Files that were joined with `cat` may have a byte-order mark on any line.
    let lines = text.lines().map(|it| it.trim_start_matches('\u{feff}'));
    let lines = (1..).zip(lines.map(str::trim_ascii));
    let lines = lines.filter(|(_, text)| !text.is_empty() && !text.starts_with('#'));
    lines.map(move |(line, text)| match split(text) {
        Ok((name, args)) => Ok(Directive {
            name,
            args,
            file: file.to_owned(),
            line,
        }),
        Err(problem) => Err(match text.chars().find(is_invisible) {
            None => format!("{}:{line}: {problem}", file.display()),
            Some(character) => format!(
                "{}:{line}: the line has the invisible character U+{:04X}: type it again",
                file.display(),
                u32::from(character)
            ),
        }),
    })
}

/// Returns whether `c` is one of those that come with text copied from a web page or a terminal.
fn is_invisible(c: &char) -> bool {
    !c.is_ascii_whitespace() && (c.is_whitespace() || c.is_control() || *c == '\u{200b}')
}

/// Returns the name and the arguments on a line.
fn split(line: &str) -> Result<(String, Vec<Vec<u8>>), &'static str> {
    let words = inline::words(&line.to_owned().into(), usize::MAX)
        .map_err(|_| "a quote is not closed, or text follows the closing quote")?;
    let mut words = words.into_iter().map(Vec::from);
    let (name, args) = (words.next().unwrap_or_default(), Vec::from_iter(words));
    let is_allowed = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.".contains(byte);
    let is_name = !name.is_empty() && name.iter().all(is_allowed);
    if !is_name || args.first().is_none_or(|it| it == b"=") {
        return Err("expected a directive of Redis, such as `port 6379`, without `=` or `:`");
    }
    Ok((String::from_utf8_lossy(&name).to_lowercase(), args))
}

impl Directive {
    /// Returns an error message with the location and the name of this directive.
    pub fn error(&self, problem: &str) -> String {
        let (file, line) = (self.file.display(), self.line);
        format!("{file}:{line}: {} {problem}", self.name)
    }

    /// Returns all arguments as text.
    pub fn words(&self) -> Result<Vec<&str>, String> {
        let words: Result<_, _> = self.args.iter().map(|it| str::from_utf8(it)).collect();
        words.map_err(|_| self.error("has an argument that is not UTF-8"))
    }

    /// Returns the only argument.
    pub fn text(&self) -> Result<&str, String> {
        match self.words()?[..] {
            [text] => Ok(text),
            _ => Err(self.error(
                "takes one argument: quote a value with spaces, and give a comment its own line",
            )),
        }
    }

    /// Returns the value that `choices` has for the argument, ignoring case.
    pub fn choice<T: Copy>(&self, choices: &[(&str, T)]) -> Result<T, String> {
        let text = self.text()?;
        let choice = choices.iter().find(|it| it.0.eq_ignore_ascii_case(text));
        choice.map(|it| it.1).ok_or_else(|| {
            let words = Vec::from_iter(choices.iter().map(|it| it.0));
            self.error(&format!("must be one of {}", words.join(", ")))
        })
    }

    /// Parses `yes` or `no`.
    pub fn flag(&self) -> Result<bool, String> {
        self.choice(&[("yes", true), ("no", false)])
    }

    /// Parses a whole number.
    pub fn number(&self) -> Result<u32, String> {
        let number = self.text()?.parse();
        number.map_err(|_| self.error("must be a whole number"))
    }

    /// Parses a TCP port.
    pub fn port(&self) -> Result<u16, String> {
        let port = self.text()?.parse();
        port.map_err(|_| self.error("must be a port from 0 to 65535"))
    }

    /// Parses a size in bytes. In Redis, `1k` is 1000 and `1kb` is 1024.
    pub fn bytes(&self) -> Result<u64, String> {
        let text = self.text()?.to_ascii_lowercase();
        let digits = text.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let unit = match &text[digits.len()..] {
            "" | "b" => Some(1),
            "k" => Some(1_000),
            "m" => Some(1_000_000),
            "g" => Some(1_000_000_000),
            "kb" => Some(1 << 10),
            "mb" => Some(1 << 20),
            "gb" => Some(1 << 30),
            _ => None,
        };
        let bytes = unit.and_then(|unit| digits.parse::<u64>().ok()?.checked_mul(unit));
        bytes.ok_or_else(|| self.error("must be a size such as 1000, 100mb or 2gb"))
    }
}
