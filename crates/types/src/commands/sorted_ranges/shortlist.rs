//! Answers a sorted set range query from members that arrive in any order, in bounded memory.
//!
//! Quorum keyspaces have no index by score. They stream all members through a [`Shortlist`], which
//! keeps only those that can still be part of the reply.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use rkv_resp::Reply;

use super::{By, Name, Query, Range};
use crate::commands::index_range;
use crate::commands::sorted_sets::scored;
use crate::encoding::score::encode;
use crate::values::rank::ranking::Window;

/// The state of one ZRANGE, ZCOUNT or related command.
#[derive(Clone)]
pub struct Shortlist {
    query: Arc<Query>,
    /// Whether the reply is the number of matches.
    is_count: bool,
    /// The maximum number of members to keep.
    capacity: u64,
    /// Whether the highest members are kept, rather than the lowest.
    keeps_highest: bool,
    /// The scores of the kept members, by encoded score and name.
    kept: BTreeMap<(u64, Bytes), f64>,
    bytes: usize,
    matches: u64,
}

impl Shortlist {
    /// Starts the command `name`, whose `args` include its name and satisfy its arity. Returns
    /// `None` if it is not a range query, or if its arguments are invalid.
    pub fn new(name: &str, args: &[Bytes]) -> Option<Shortlist> {
        let (by, is_reverse) = match name {
            "zrange" => (None, None),
            "zrevrange" => (Some(By::Rank), Some(true)),
            "zrangebyscore" | "zcount" => (Some(By::Score), Some(false)),
            "zrevrangebyscore" => (Some(By::Score), Some(true)),
            "zrangebylex" | "zlexcount" => (Some(By::Name), Some(false)),
            "zrevrangebylex" => (Some(By::Name), Some(true)),
            _ => return None,
        };
        let query = Query::parse(&args[2..], by, is_reverse, false).ok()?;
        let Window {
            skip,
            max_count,
            is_reverse,
        } = query.window;
        let is_count = name.ends_with("count");
        let (capacity, keeps_highest) = match query.range {
            _ if is_count || skip == u64::MAX => (0, false),
            Range::Ranks(0.., last @ 0..) => (last.unsigned_abs() + 1, is_reverse),
            Range::Ranks(first @ ..0, _) => (first.unsigned_abs(), !is_reverse),
            Range::Ranks(..) => (u64::MAX, false),
            _ => (skip.saturating_add(max_count), is_reverse),
        };
        Some(Shortlist {
            query: Arc::new(query),
            is_count,
            capacity,
            keeps_highest,
            kept: BTreeMap::new(),
            bytes: 0,
            matches: 0,
        })
    }

    /// Adds a member. Each member must be added once.
    pub fn add(&mut self, member: &[u8], score: f64) {
        let encoded = encode(score);
        let is_match = match &self.query.range {
            Range::Ranks(..) => true,
            Range::Scores(min, max) => (*min..*max).contains(&encoded),
            Range::Names(min, max) => min.precedes(member) && !max.precedes(member),
        };
        if !is_match {
            return;
        }
        self.matches += 1;
        if self.kept.len() as u64 >= self.capacity {
            let worst = match self.keeps_highest {
                true => self.kept.first_entry(),
                false => self.kept.last_entry(),
            };
            let is_lower = |(score, name): &(u64, Bytes)| (*score, &name[..]) < (encoded, member);
            let Some(worst) = worst.filter(|it| is_lower(it.key()) == self.keeps_highest) else {
                return;
            };
            self.bytes -= member_bytes(&worst.remove_entry().0.1);
        }
        self.bytes += member_bytes(member);
        let name = Bytes::copy_from_slice(member);
        self.kept.insert((encoded, name), score);
    }

    /// Returns the size of the kept names and scores.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the number of kept members.
    #[doc(hidden)]
    pub fn kept(&self) -> usize {
        self.kept.len()
    }

    /// Returns the reply, after all members have been added.
    pub fn reply(self) -> Reply {
        if self.is_count {
            return Reply::count(self.matches);
        }
        let window = self.query.window;
        let (mut skip, max_count) = match self.query.range {
            Range::Ranks(first, last) => index_range((first, last), self.matches)
                .map_or((0, 0), |(first, last)| (first, last - first + 1)),
            _ => (window.skip, window.max_count),
        };
        // The members that were dropped at the start of the requested order need no skipping.
        if self.keeps_highest != window.is_reverse {
            skip = skip.saturating_sub(self.matches - self.kept.len() as u64);
        }
        let kept = self.kept.into_iter();
        let mut members = Vec::from_iter(kept.map(|((_, name), score)| (name, score)));
        if window.is_reverse {
            members.reverse();
        }
        let clamped = |number| usize::try_from(number).unwrap_or(usize::MAX);
        let members = members.into_iter().skip(clamped(skip));
        let members = members.take(clamped(max_count));
        match self.query.with_scores {
            true => scored(members.collect()),
            false => Reply::bulks(members.map(|(name, _)| name)),
        }
    }
}

fn member_bytes(name: &[u8]) -> usize {
    name.len() + size_of::<f64>()
}

impl Name {
    /// Returns whether this boundary is before `member`.
    fn precedes(&self, member: &[u8]) -> bool {
        match self {
            Name::Lowest => true,
            Name::From(name) => name[..] <= *member,
            Name::Highest => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Context, EmptyTable, Evaluation};

    fn words(line: &str) -> Vec<Bytes> {
        line.split(' ').map(|it| it.to_owned().into()).collect()
    }

    /// Runs each line on a shortlist and on a real sorted set of 20 members.
    fn compare(score_of: impl Fn(u32) -> u32, lines: impl Iterator<Item = String>) {
        let members = || (0..20).map(|at| at * 7 % 20).map(|at| (at, score_of(at)));
        let mut evaluation = Evaluation::new(&EmptyTable, Context::default());
        for (at, score) in members() {
            let zadd = words(&format!("zadd z {score} m{at}"));
            evaluation.run(&zadd).unwrap();
        }
        for line in lines {
            let args = words(&line);
            let expected = evaluation.run(&args).unwrap();
            let Some(mut shortlist) = Shortlist::new(line.split(' ').next().unwrap(), &args) else {
                assert!(matches!(expected, Reply::Error(_)), "{line}");
                continue;
            };
            for (at, score) in members() {
                shortlist.add(format!("m{at}").as_bytes(), score.into());
            }
            assert_eq!(shortlist.reply(), expected, "{line}");
        }
    }

    fn lines(forms: &[&str], bounds: &[&str]) -> impl Iterator<Item = String> {
        let pairs = bounds
            .iter()
            .flat_map(|a| bounds.iter().map(move |b| (a, b)));
        pairs.flat_map(move |(a, b)| {
            let bounds = format!("z {a} {b}");
            forms.iter().map(move |it| it.replace('_', &bounds))
        })
    }

    #[test]
    fn replies_equal_those_of_a_sorted_set() {
        let forms = ["zrange _", "zrange _ REV WITHSCORES", "zrevrange _"];
        let ranks = ["-30", "-20", "-5", "-1", "0", "3", "19", "20", "x"];
        compare(|at| at / 3, lines(&forms, &ranks));
        let forms = [
            "zcount _",
            "zrangebyscore _ WITHSCORES",
            "zrangebyscore _ LIMIT 2 3",
            "zrevrangebyscore _ LIMIT 1 -1",
            "zrange _ BYSCORE REV LIMIT 4 2",
            "zrange _ BYSCORE LIMIT -1 2",
            "zrange _ BYSCORE LIMIT 0 0",
        ];
        let scores = ["-inf", "1", "(1", "4", "(4", "+inf", "x"];
        compare(|at| at / 3, lines(&forms, &scores));
        let forms = ["zlexcount _", "zrangebylex _", "zrevrangebylex _ LIMIT 1 4"];
        let names = ["-", "[m1", "(m1", "[m5", "(m5", "+", "x"];
        compare(|_| 0, lines(&forms, &names));
    }

    #[test]
    fn top_three_keeps_three_members() {
        let mut shortlist = Shortlist::new("zrevrange", &words("zrevrange z 0 2")).unwrap();
        for at in 1_000..2_000 {
            shortlist.add(at.to_string().as_bytes(), at.into());
            assert!(shortlist.bytes() <= 3 * member_bytes(b"1000"));
        }
        assert_eq!(shortlist.reply(), Reply::bulks(["1999", "1998", "1997"]));
    }
}
