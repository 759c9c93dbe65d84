//! Lua pattern matching with step counting.
//!
//! The algorithm is that of Lua 5.1. Lua's own implementation cannot be interrupted, and a pattern
//! of twenty characters can keep it busy for hours.

use std::borrow::Cow;

/// The reason why a search failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum MatchError {
    /// The pattern is invalid.
    Malformed(Cow<'static, str>),
    /// The script was aborted during the search, for example at its step limit.
    Aborted,
}

/// Charges a number of steps, and returns whether the search may continue.
pub(crate) type Spend<'a> = &'a dyn Fn(u64) -> bool;

/// The number of steps that are charged at a time.
const STEP_BATCH: u64 = 1_000;
/// The maximum recursion depth of the matcher. Lua 5.1 recurses until its stack overflows.
const MAX_DEPTH: usize = 200;
/// The maximum number of captures, as in Lua.
const MAX_CAPTURES: usize = 32;

type Result<T> = std::result::Result<T, MatchError>;

/// A completed capture.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Capture {
    /// The start and end offsets of a substring.
    Substring(usize, usize),
    /// The offset captured by `()`.
    Position(usize),
}

#[derive(Debug, Clone, Copy)]
enum CaptureState {
    Open(usize),
    Closed(Capture),
}

/// A match of a pattern.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Match {
    pub(crate) start: usize,
    pub(crate) end: usize,
    pub(crate) captures: Vec<Capture>,
}

/// Returns the first match of `pattern` in `text` at or after the offset `from`.
pub(crate) fn find(
    text: &[u8],
    pattern: &[u8],
    from: usize,
    spend: Spend<'_>,
) -> Result<Option<Match>> {
    let end = pattern.iter().position(|byte| *byte == 0);
    let pattern = &pattern[..end.unwrap_or(pattern.len())];
    let (is_anchored, pattern) = match pattern.strip_prefix(b"^") {
        Some(rest) => (true, rest),
        None => (false, pattern),
    };
    let mut search = Search {
        text,
        pattern,
        states: Vec::new(),
        steps: 0,
        depth: 0,
        spend,
    };
    let mut start = from;
    loop {
        search.states.clear();
        if let Some(end) = search.run(start, 0)? {
            let captures = search.captures()?;
            search.charge_steps()?;
            return Ok(Some(Match {
                start,
                end,
                captures,
            }));
        }
        start += 1;
        if is_anchored || start > text.len() {
            search.charge_steps()?;
            return Ok(None);
        }
    }
}

/// Returns whether `pattern` has no special characters.
pub(crate) fn is_plain(pattern: &[u8]) -> bool {
    let before_zero = pattern.split(|byte| *byte == 0).next().unwrap_or_default();
    !before_zero.iter().any(|byte| b"^$*+?.([%-".contains(byte))
}

struct Search<'a> {
    text: &'a [u8],
    pattern: &'a [u8],
    states: Vec<CaptureState>,
    steps: u64,
    depth: usize,
    spend: Spend<'a>,
}

fn malformed<T>(text: &'static str) -> Result<T> {
    Err(MatchError::Malformed(text.into()))
}

impl Search<'_> {
    fn step(&mut self) -> Result<()> {
        self.steps += 1;
        match self.steps < STEP_BATCH {
            true => Ok(()),
            false => self.charge_steps(),
        }
    }

    fn charge_steps(&mut self) -> Result<()> {
        match (self.spend)(std::mem::take(&mut self.steps)) {
            true => Ok(()),
            false => Err(MatchError::Aborted),
        }
    }

    fn captures(&self) -> Result<Vec<Capture>> {
        let states = self.states.iter().map(|state| match state {
            CaptureState::Closed(capture) => Ok(*capture),
            CaptureState::Open(_) => malformed("unfinished capture"),
        });
        states.collect()
    }

    fn at(&self, offset: usize) -> Option<u8> {
        self.pattern.get(offset).copied()
    }

    /// Matches the pattern from offset `p` against the text at offset `s`. Returns the end of the
    /// match.
    fn run(&mut self, s: usize, p: usize) -> Result<Option<usize>> {
        self.depth += 1;
        if self.depth > MAX_DEPTH {
            return malformed("pattern too complex");
        }
        let end = self.items(s, p);
        self.depth -= 1;
        end
    }

    fn items(&mut self, mut s: usize, mut p: usize) -> Result<Option<usize>> {
        loop {
            self.step()?;
            match (self.at(p), self.at(p + 1)) {
                (None, _) => return Ok(Some(s)),
                (Some(b'('), Some(b')')) => {
                    return self.push_capture(CaptureState::Closed(Capture::Position(s)), s, p + 2);
                }
                (Some(b'('), _) => return self.push_capture(CaptureState::Open(s), s, p + 1),
                (Some(b')'), _) => return self.close(s, p + 1),
                (Some(b'$'), None) => return Ok((s == self.text.len()).then_some(s)),
                (Some(b'%'), Some(b'b')) => match self.balance(s, p + 2)? {
                    Some(end) => (s, p) = (end, p + 4),
                    None => return Ok(None),
                },
                (Some(b'%'), Some(b'f')) => {
                    p += 2;
                    if self.at(p) != Some(b'[') {
                        return malformed("missing '[' after '%f' in pattern");
                    }
                    let end = self.class_end(p)?;
                    let before = s.checked_sub(1).map_or(0, |at| self.text[at]);
                    let here = self.text.get(s).copied().unwrap_or(0);
                    if self.in_set(before, p, end - 1) || !self.in_set(here, p, end - 1) {
                        return Ok(None);
                    }
                    p = end;
                }
                (Some(b'%'), Some(digit)) if digit.is_ascii_digit() => {
                    match self.match_back_reference(s, digit)? {
                        Some(end) => (s, p) = (end, p + 2),
                        None => return Ok(None),
                    }
                }
                _ => {
                    let end = self.class_end(p)?;
                    let matches_class = self.matches_class(s, p, end);
                    match self.at(end) {
                        Some(b'?') => {
                            if matches_class && let Some(match_end) = self.run(s + 1, end + 1)? {
                                return Ok(Some(match_end));
                            }
                            p = end + 1;
                        }
                        Some(b'*') => return self.match_greedy(s, p, end),
                        Some(b'+') if matches_class => return self.match_greedy(s + 1, p, end),
                        Some(b'+') => return Ok(None),
                        Some(b'-') => return self.match_lazy(s, p, end),
                        _ if !matches_class => return Ok(None),
                        _ => (s, p) = (s + 1, end),
                    }
                }
            }
        }
    }

    /// Matches a greedy repetition (`*`, `+`), then the rest of the pattern.
    fn match_greedy(&mut self, s: usize, p: usize, end: usize) -> Result<Option<usize>> {
        let mut count = 0;
        while self.matches_class(s + count, p, end) {
            self.step()?;
            count += 1;
        }
        loop {
            if let Some(match_end) = self.run(s + count, end + 1)? {
                return Ok(Some(match_end));
            }
            match count {
                0 => return Ok(None),
                _ => count -= 1,
            }
        }
    }

    /// Matches a lazy repetition (`-`), then the rest of the pattern.
    fn match_lazy(&mut self, mut s: usize, p: usize, end: usize) -> Result<Option<usize>> {
        loop {
            if let Some(match_end) = self.run(s, end + 1)? {
                return Ok(Some(match_end));
            } else if !self.matches_class(s, p, end) {
                return Ok(None);
            }
            s += 1;
        }
    }

    fn push_capture(&mut self, state: CaptureState, s: usize, p: usize) -> Result<Option<usize>> {
        if self.states.len() >= MAX_CAPTURES {
            return malformed("too many captures");
        }
        self.states.push(state);
        let count = self.states.len();
        let end = self.run(s, p)?;
        if end.is_none() {
            self.states.truncate(count - 1);
        }
        Ok(end)
    }

    fn close(&mut self, s: usize, p: usize) -> Result<Option<usize>> {
        let open = self.states.iter().enumerate().rev();
        let open = open.filter_map(|(at, state)| match state {
            CaptureState::Open(start) => Some((at, *start)),
            CaptureState::Closed(_) => None,
        });
        let Some((at, start)) = open.into_iter().next() else {
            return malformed("invalid pattern capture");
        };
        self.states[at] = CaptureState::Closed(Capture::Substring(start, s));
        let end = self.run(s, p)?;
        if end.is_none() {
            self.states[at] = CaptureState::Open(start);
        }
        Ok(end)
    }

    /// Matches a balanced pair, such as `%b()`.
    fn balance(&mut self, s: usize, p: usize) -> Result<Option<usize>> {
        let (Some(open), Some(close)) = (self.at(p), self.at(p + 1)) else {
            return malformed("unbalanced pattern");
        };
        if self.text.get(s) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for at in s + 1..self.text.len() {
            self.step()?;
            let byte = self.text[at];
            if byte == close {
                depth -= 1;
                if depth == 0 {
                    return Ok(Some(at + 1));
                }
            } else if byte == open {
                depth += 1;
            }
        }
        Ok(None)
    }

    /// Matches a back-reference, such as `%1`.
    fn match_back_reference(&mut self, s: usize, digit: u8) -> Result<Option<usize>> {
        let index = usize::from(digit).checked_sub(usize::from(b'1'));
        let state = index.and_then(|at| self.states.get(at));
        let Some(CaptureState::Closed(Capture::Substring(from, to))) = state.copied() else {
            return malformed("invalid capture index");
        };
        let length = to - from;
        self.steps += length as u64 / 16;
        self.step()?;
        let is_same = self.text[s..].starts_with(&self.text[from..to]);
        Ok(is_same.then_some(s + length))
    }

    /// Returns the offset after the character class that starts at `p`.
    fn class_end(&self, p: usize) -> Result<usize> {
        match self.at(p) {
            Some(b'%') => match self.at(p + 1) {
                Some(_) => Ok(p + 2),
                None => malformed("malformed pattern (ends with '%')"),
            },
            Some(b'[') => {
                let mut at = p + 1;
                if self.at(at) == Some(b'^') {
                    at += 1;
                }
                loop {
                    let is_escape = self.at(at) == Some(b'%');
                    if self.at(at).is_none() || is_escape && self.at(at + 1).is_none() {
                        return malformed("malformed pattern (missing ']')");
                    }
                    at += if is_escape { 2 } else { 1 };
                    if self.at(at) == Some(b']') {
                        return Ok(at + 1);
                    }
                }
            }
            _ => Ok(p + 1),
        }
    }

    fn matches_class(&self, s: usize, p: usize, end: usize) -> bool {
        let Some(byte) = self.text.get(s).copied() else {
            return false;
        };
        match self.pattern[p] {
            b'.' => true,
            b'%' => in_class(byte, self.pattern[p + 1]),
            b'[' => self.in_set(byte, p, end - 1),
            other => byte == other,
        }
    }

    /// Returns whether `byte` is in the set whose `[` is at `p` and whose `]` is at `last`.
    fn in_set(&self, byte: u8, p: usize, last: usize) -> bool {
        let mut at = p + 1;
        let is_in = self.pattern[at] != b'^';
        if !is_in {
            at += 1;
        }
        while at < last {
            if self.pattern[at] == b'%' {
                if in_class(byte, self.pattern[at + 1]) {
                    return is_in;
                }
                at += 2;
            } else if self.pattern[at + 1] == b'-' && at + 2 < last {
                if (self.pattern[at]..=self.pattern[at + 2]).contains(&byte) {
                    return is_in;
                }
                at += 3;
            } else {
                if self.pattern[at] == byte {
                    return is_in;
                }
                at += 1;
            }
        }
        !is_in
    }
}

fn in_class(byte: u8, class: u8) -> bool {
    let is_in = match class.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => byte.is_ascii_whitespace() || byte == 0x0b,
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return class == byte,
    };
    is_in != class.is_ascii_uppercase()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn found(text: &str, pattern: &str) -> Option<(usize, usize, Vec<Capture>)> {
        let found = find(text.as_bytes(), pattern.as_bytes(), 0, &|_| true).unwrap();
        found.map(|it| (it.start, it.end, it.captures))
    }

    /// The expected offsets are those of Lua 5.1.
    #[test]
    fn patterns_match_as_in_lua() {
        let plain = |text, pattern| found(text, pattern).map(|(start, end, _)| (start, end));
        assert_eq!(plain("hello world", "o w"), Some((4, 7)));
        assert_eq!(plain("hello", "l+"), Some((2, 4)));
        assert_eq!(plain("hello", "l-o"), Some((2, 5)));
        assert_eq!(plain("hello", "^l"), None);
        assert_eq!(plain("hello", "o$"), Some((4, 5)));
        assert_eq!(plain("a.b", "%."), Some((1, 2)));
        assert_eq!(plain("x = 12", "%d%d?%d?"), Some((4, 6)));
        assert_eq!(plain("f(a(b)c)d", "%b()"), Some((1, 8)));
        assert_eq!(plain("THE (quick) fox", "%f[%a]%a+%f[%A]"), Some((0, 3)));
        assert_eq!(plain("a]b", "[]]"), Some((1, 2)));
        assert_eq!(plain("a-b", "[a%-]+"), Some((0, 2)));
        assert_eq!(plain("abc", "[^a-b]"), Some((2, 3)));
        assert_eq!(plain("", ""), Some((0, 0)));
        assert_eq!(plain("abab", "(ab)%1"), Some((0, 4)));
        let captures = vec![
            Capture::Substring(0, 3),
            Capture::Position(4),
            Capture::Substring(4, 5),
        ];
        assert_eq!(found("key=v", "(%w+)=()(%w*)"), Some((0, 5, captures)));
    }

    #[test]
    fn expensive_patterns_stop_at_the_step_or_depth_limit() {
        let pattern = "a?".repeat(30) + &"a".repeat(30) + "b";
        let left = std::cell::Cell::new(100_000);
        let spend = |steps: u64| {
            left.set(left.get() - i64::try_from(steps).unwrap());
            left.get() > 0
        };
        let text = "a".repeat(30);
        let found = find(text.as_bytes(), pattern.as_bytes(), 0, &spend);
        assert_eq!(found, Err(MatchError::Aborted));
        let deep = "a?".repeat(100_000);
        let found = find(text.as_bytes(), deep.as_bytes(), 0, &|_| true);
        assert!(found.is_ok() || matches!(found, Err(MatchError::Malformed(_))));
        let found = find(&[b'a'; 1_000], deep.as_bytes(), 0, &|_| true);
        assert!(matches!(found, Err(MatchError::Malformed(_))), "{found:?}");
    }

    proptest! {
        /// Verifies that malformed patterns fail without a panic.
        #[test]
        fn no_pattern_panics(text in "[ab%()]{0,12}", pattern in "[ab%()\\[\\]^$*+?.\\-1f]{0,12}") {
            let spend = |_| true;
            if let Ok(Some(found)) = find(text.as_bytes(), pattern.as_bytes(), 0, &spend) {
                prop_assert!(found.start <= found.end && found.end <= text.len());
            }
        }
    }
}
