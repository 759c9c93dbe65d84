//! Glob matching for CONFIG GET, COMMAND LIST and SCAN.
//!
//! `*` matches any bytes, `?` matches one byte, `[a-c]` and `[^a]` match one byte of a class, and
//! `\` escapes the next byte. Redis's matcher recurses at each `*` and can take exponential time.
//! This one takes O(pattern length × name length) steps. As in Redis, a pattern with more than 1,000
//! stars before its last element matches nothing; adjacent stars count as one.

/// Returns whether all of `name` matches `pattern`.
pub fn matches(pattern: &[u8], name: &[u8]) -> bool {
    matches_while(pattern, name, &mut |_| true)
}

/// Like [`matches()`], but reports its progress: calls `proceed` with the approximate number of
/// comparisons since the last call, and gives up with `false` if that returns `false`.
pub fn matches_while(pattern: &[u8], name: &[u8], proceed: &mut dyn FnMut(usize) -> bool) -> bool {
    matches_folded(pattern, name, |byte| byte, proceed)
}

/// Like [`matches()`], but ignores ASCII case.
pub fn matches_ignoring_case(pattern: &[u8], name: &[u8]) -> bool {
    matches_folded(pattern, name, |byte| byte.to_ascii_lowercase(), &mut |_| {
        true
    })
}

/// Normalizes a byte before comparison.
type Fold = fn(u8) -> u8;

/// The number of comparisons between two progress reports.
const PROGRESS_INTERVAL: usize = 128;
/// The depth at which Redis's matcher gives up.
const MAX_STARS: usize = 1_000;

fn matches_folded(
    pattern: &[u8],
    name: &[u8],
    fold: Fold,
    proceed: &mut dyn FnMut(usize) -> bool,
) -> bool {
    let (mut p, mut n, mut compared, mut stars) = (0, 0, 0, 0);
    // The pattern offset after the last `*`, and the name offset where its match currently ends.
    let mut star = None;
    loop {
        compared += match pattern.get(p) {
            // A class may extend to the end of the pattern.
            Some(b'[') => pattern.len() - p,
            _ => 1,
        };
        if compared >= PROGRESS_INTERVAL && !proceed(std::mem::take(&mut compared)) {
            return false;
        } else if pattern.get(p) == Some(&b'*') {
            p += 1;
            star = Some((p, n));
            stars += usize::from(pattern.get(p).is_some_and(|next| *next != b'*'));
            if stars > MAX_STARS {
                return false;
            }
        } else if n == name.len() {
            return p == pattern.len();
        } else if let Some(taken) = match_one(&pattern[p..], name[n], fold) {
            p += taken;
            n += 1;
        } else if let Some((after_star, end)) = star {
            (p, n) = (after_star, end + 1);
            star = Some((after_star, end + 1));
        } else {
            return false;
        }
    }
}

/// Returns the number of pattern bytes consumed if `byte` matches.
fn match_one(pattern: &[u8], byte: u8, fold: Fold) -> Option<usize> {
    let same = |a: u8| fold(a) == fold(byte);
    match pattern {
        [] => None,
        [b'?', ..] => Some(1),
        [b'[', class @ ..] => match_class(class, byte, fold).map(|taken| taken + 1),
        [b'\\', next, ..] => same(*next).then_some(2),
        [next, ..] => same(*next).then_some(1),
    }
}

fn match_class(class: &[u8], byte: u8, fold: Fold) -> Option<usize> {
    let is_negated = class.first() == Some(&b'^');
    let mut at = usize::from(is_negated);
    let mut is_in = false;
    let byte = fold(byte);
    loop {
        match &class[at..] {
            [] | [b']', ..] => break,
            [b'\\', next, ..] => {
                is_in |= fold(*next) == byte;
                at += 2;
            }
            [first, b'-', last, ..] => {
                let (first, last) = (fold(*first), fold(*last));
                is_in |= (first.min(last)..=first.max(last)).contains(&byte);
                at += 3;
            }
            [next, ..] => {
                is_in |= fold(*next) == byte;
                at += 1;
            }
        }
    }
    // An unclosed class extends to the end of the pattern.
    (is_in != is_negated).then_some((at + 1).min(class.len()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{matches, matches_ignoring_case};

    #[test]
    fn wildcards_classes_and_escapes_match() {
        let table = [
            ("*", "", true),
            ("*", "maxmemory", true),
            ("*max*", "MaxMemory", true),
            ("save", "save", true),
            ("save", "saves", false),
            ("sav", "save", false),
            ("s?ve", "save", true),
            ("s[ab]ve", "save", true),
            ("s[^ab]ve", "save", false),
            ("s[b-z]ve", "save", false),
            ("s[z-a]ve", "save", true),
            ("s\\*ve", "save", false),
            ("s\\*ve", "s*ve", true),
            ("a*b*c", "aXbXbXc", true),
            ("a*b*c", "aXbXbX", false),
            ("[a", "a", true),
            ("[", "a", false),
            ("", "", true),
            ("", "a", false),
        ];
        for (pattern, name, expected) in table {
            assert_eq!(
                matches_ignoring_case(pattern.as_bytes(), name.as_bytes()),
                expected,
                "{pattern} {name}"
            );
        }
    }

    #[test]
    fn key_matching_is_case_sensitive() {
        assert!(matches(b"user:[A-C]?", b"user:Bx"));
        assert!(!matches(b"user:[A-C]?", b"user:bx"));
        assert!(!matches(b"User:*", b"user:1"));
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        let pattern = "a*".repeat(1000) + "b";
        assert!(!matches_ignoring_case(
            pattern.as_bytes(),
            "a".repeat(5000).as_bytes()
        ));
    }

    #[test]
    fn pattern_beyond_the_depth_limit_of_redis_matches_nothing() {
        let name = "a".repeat(2_000);
        let is_match = |pattern: String| matches(pattern.as_bytes(), name.as_bytes());
        assert!(is_match("**?".repeat(1_000) + "*"));
        assert!(!is_match("*?".repeat(1_001)));
    }

    proptest! {
        #[test]
        fn never_panics(pattern in "[\\\\\\[\\]^a-c*?-]{0,12}", name in "[a-c]{0,8}") {
            matches_ignoring_case(pattern.as_bytes(), name.as_bytes());
        }
    }
}
