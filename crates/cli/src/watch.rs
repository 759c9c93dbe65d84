//! Shows transfers to somebody who watches them: a line each, as many as fit the terminal, and the rate at which all of them move.
//!
//! The rate is made of what has moved between two looks: copies that are done between them count, and each key counts once. On a terminal the
//! block is drawn over the one before; elsewhere each follows the last.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;
use std::time::Instant;

use rkv_ring::handoff::PAUSED;
use terminal_size::{Height, terminal_size};

use super::output::{Colour, Output};
use super::table::{WIDTH, bytes, rule, title};
use rkv_api::documents::Transfer;

/// Most columns of a transfer's two nodes.
const ROUTE: usize = 22;
/// Columns of a bar.
const BAR: usize = 10;
/// Lines beside those of transfers: title, how many more, rule, sum, and the one that the cursor is on.
const FRAME: usize = 5;
/// The height of a terminal that does not say it.
const HEIGHT: usize = 24;
/// Rates are those of so many seconds.
const WINDOW_S: f64 = 10.0;

/// Blocks, one after the other.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// Lines of the block before, to be drawn over.
    lines: usize,
    began: Option<Instant>,
    pace: Pace,
}

impl Watch {
    /// What to print for `transfers` now.
    pub(crate) fn draw(&mut self, transfers: &[Transfer], output: &Output) -> String {
        let now_s = self.began.get_or_insert_with(Instant::now).elapsed();
        self.pace.look(transfers, now_s.as_secs_f64());
        let paint = |colour, text: &str| output.paint(colour, text);
        if !output.is_terminal() {
            return block(transfers, usize::MAX, &self.pace, paint);
        }
        let height = terminal_size().map_or(HEIGHT, |(_, Height(rows))| usize::from(rows));
        let most = height.saturating_sub(FRAME).max(1);
        let text = block(transfers, most, &self.pace, paint);
        let above = std::mem::replace(&mut self.lines, text.lines().count());
        over(above, &text)
    }
}

/// What was moved, in keys and bytes.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
struct Moved {
    keys: f64,
    bytes: f64,
}

/// One transfer: kind, partition, from, to.
type Which = (String, u16, String, String);

/// How quickly all moves, and each.
#[derive(Debug, Default)]
struct Pace {
    all: Rate,
    each: BTreeMap<Which, Rate>,
    /// How much each had still to move when it was looked at last, and has moved.
    seen: BTreeMap<Which, (Moved, Moved)>,
}

/// What was moved up to some moments, the oldest first.
#[derive(Debug, Default)]
struct Rate {
    marks: VecDeque<(f64, Moved)>,
}

impl Rate {
    fn add(&mut self, now_s: f64, moved: Moved) {
        let before = self.marks.back().map(|(_, moved)| *moved);
        let before = before.unwrap_or_default();
        let sum = Moved {
            keys: before.keys + moved.keys,
            bytes: before.bytes + moved.bytes,
        };
        self.marks.push_back((now_s, sum));
        while self.marks.len() > 2
            && self
                .marks
                .front()
                .is_some_and(|(at, _)| now_s - at > WINDOW_S)
        {
            self.marks.pop_front();
        }
    }

    /// What moves in a second; nothing before the second look.
    fn per_s(&self) -> Moved {
        let (Some((from_s, first)), Some((to_s, last))) = (self.marks.front(), self.marks.back())
        else {
            return Moved::default();
        };
        let seconds = to_s - from_s;
        match seconds > 0.0 {
            true => Moved {
                keys: (last.keys - first.keys) / seconds,
                bytes: (last.bytes - first.bytes) / seconds,
            },
            false => Moved::default(),
        }
    }
}

fn which(it: &Transfer) -> Which {
    (
        it.kind.clone(),
        it.partition,
        it.from.clone(),
        it.to.clone(),
    )
}

fn done(it: &Transfer) -> Moved {
    Moved {
        keys: it.keys_done as f64,
        bytes: it.bytes_done as f64,
    }
}

fn left(it: &Transfer) -> Moved {
    Moved {
        keys: it.keys_total.saturating_sub(it.keys_done) as f64,
        bytes: it.bytes_total.saturating_sub(it.bytes_done) as f64,
    }
}

impl Pace {
    fn look(&mut self, transfers: &[Transfer], now_s: f64) {
        // An old copy that its owner only checks moves nothing.
        let moving = transfers.iter().filter(|it| !it.settled);
        let now: BTreeMap<Which, (Moved, Moved)> =
            moving.map(|it| (which(it), (left(it), done(it)))).collect();
        let mut all = Moved::default();
        for (which, (was_left, was_done)) in &self.seen {
            // One that is gone has moved the rest meanwhile.
            let moved = match now.get(which) {
                Some((_, done)) => Moved {
                    keys: (done.keys - was_done.keys).max(0.0),
                    bytes: (done.bytes - was_done.bytes).max(0.0),
                },
                None => *was_left,
            };
            all.keys += moved.keys;
            all.bytes += moved.bytes;
            self.each
                .entry(which.clone())
                .or_default()
                .add(now_s, moved);
        }
        self.all.add(now_s, all);
        self.each.retain(|which, _| now.contains_key(which));
        for it in transfers.iter().filter(|it| !it.settled) {
            let rate = self.each.entry(which(it)).or_default();
            // Its time counts from when it begins.
            if rate.marks.is_empty() || it.state != "active" {
                *rate = Rate::default();
                rate.add(now_s, Moved::default());
            }
        }
        self.seen = now;
    }
}

/// `text` in place of the `above` lines before it: what is left of longer lines, and of more lines, goes.
fn over(above: usize, text: &str) -> String {
    let mut drawn = match above {
        0 => String::new(),
        above => format!("\x1b[{above}A\r"),
    };
    for line in text.lines() {
        let _ = writeln!(drawn, "{line}\x1b[K");
    }
    drawn + "\x1b[J"
}

/// At most `most` of them, the first first, and a line about all.
fn block(
    transfers: &[Transfer],
    most: usize,
    pace: &Pace,
    paint: impl Fn(Colour, &str) -> String,
) -> String {
    let mut text = title("Transfers");
    if transfers.is_empty() {
        return text + "No transfers active\n";
    }
    let routes = transfers
        .iter()
        .take(most)
        .map(|it| route(it).chars().count());
    let width = routes.max().unwrap_or(0).min(ROUTE);
    for it in transfers.iter().take(most) {
        let rate = pace.each.get(&which(it)).map(Rate::per_s);
        text += &one(it, width, rate.unwrap_or_default().keys, &paint);
    }
    if let Some(more @ 1..) = transfers.len().checked_sub(most) {
        let _ = writeln!(text, "and {more} more");
    }
    text += &rule();
    text + &sum(transfers, pace.all.per_s())
}

fn route(it: &Transfer) -> String {
    format!("{} -> {}", it.from, it.to)
}

fn one(
    it: &Transfer,
    width: usize,
    keys_per_s: f64,
    paint: &impl Fn(Colour, &str) -> String,
) -> String {
    let (kind, partition) = (&it.kind, it.partition);
    let route = route(it);
    let start = format!("{kind:<9} {partition:>5}  {route:<width$.width$}  ");
    let room = WIDTH - start.chars().count();
    if let Some(why) = &it.last_error {
        return start + &paint(Colour::Red, &cut(&format!("failed: {why}"), room)) + "\n";
    }
    if it.state != "active" {
        let why = match it.waiting_for.as_deref() {
            Some(PAUSED) => PAUSED.to_owned(),
            Some(why) => format!("waits: {why}"),
            None => "waits".to_owned(),
        };
        return start + &paint(Colour::Yellow, &cut(&why, room)) + "\n";
    }
    let filled = match it.keys_total {
        0 => 0,
        total => (BAR as u64 * it.keys_done.min(total) / total) as usize,
    };
    let bar = paint(Colour::Green, &format!("{:<BAR$}", "=".repeat(filled)));
    let left = match keys_per_s >= 1.0 {
        true => time(left(it).keys / keys_per_s),
        false => "--".to_owned(),
    };
    let done = percent(it);
    format!("{start}|{bar}| {done:>4} {keys_per_s:>7.0}/s {left:>8}\n")
}

/// The start of a text that is too long.
fn cut(text: &str, most: usize) -> String {
    match text.chars().count() <= most {
        true => text.to_owned(),
        false => text.chars().take(most - 3).collect::<String>() + "...",
    }
}

fn percent(it: &Transfer) -> String {
    match it.keys_total {
        0 => "--".to_owned(),
        total => format!("{}%", 100 * it.keys_done.min(total) / total),
    }
}

/// All of them in one line.
fn sum(transfers: &[Transfer], per_s: Moved) -> String {
    let active = transfers.iter().filter(|it| it.state == "active").count();
    let keys: f64 = transfers.iter().map(|it| left(it).keys).sum();
    let mut text = format!(
        "Active:{active} / Waiting:{}   {:.0} keys/s, {}/s, {keys} keys left",
        transfers.len() - active,
        per_s.keys,
        bytes(per_s.bytes as u64)
    );
    if per_s.keys >= 1.0 {
        let _ = write!(text, ", {}", time(keys / per_s.keys));
    }
    text + "\n"
}

/// How long, short: 12s, 3m05s, 2h10m.
fn time(seconds: f64) -> String {
    let seconds = seconds.ceil() as u64;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m{:02}s", seconds / 60, seconds % 60),
        _ => format!("{}h{:02}m", seconds / 3_600, seconds / 60 % 60),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn plain(_: Colour, text: &str) -> String {
        text.to_owned()
    }

    fn moving(partition: u16, keys_done: u64) -> Transfer {
        let it = json!({
            "kind": "ownership", "partition": partition, "from": "node1", "to": "node2", "state": "active", "keys_done": keys_done,
            "keys_total": 1000, "bytes_done": 100 * keys_done, "bytes_total": 100_000, "keys_per_s": 30_000,
        });
        serde_json::from_value(it).unwrap()
    }

    fn waiting() -> Transfer {
        let it = json!({"kind": "hinted", "partition": 4, "from": "node1", "to": "node3", "state": "waiting",
                        "waiting_for": "node3, which is not reachable"});
        serde_json::from_value(it).unwrap()
    }

    /// Lost without it: the rates of copies that take a moment each are summed up as if all went on at once, and an operator
    /// expects the end three times too soon.
    #[test]
    fn the_rate_is_what_has_moved() {
        let mut pace = Pace::default();
        // 500 keys a second, one partition after the other, each in two seconds.
        for second in 0..20_u16 {
            let at = u64::from(second % 2) * 500;
            let mut now = vec![moving(second / 2, at)];
            now.extend((second / 2 + 1..10).map(|partition| moving(partition, 0)));
            pace.look(&now, f64::from(second));
        }
        let per_s = pace.all.per_s();
        assert_eq!(
            per_s,
            Moved {
                keys: 500.0,
                bytes: 50_000.0
            }
        );
        // What its owner only checks once more moves nothing.
        let old = Transfer {
            settled: true,
            ..moving(3, 900)
        };
        let mut pace = Pace::default();
        pace.look(std::slice::from_ref(&old), 0.0);
        pace.look(
            &[Transfer {
                keys_done: 1000,
                ..old
            }],
            1.0,
        );
        assert_eq!(pace.all.per_s(), Moved::default());
    }

    /// Lost without it: who watches does not see how far, how fast, how long or why not; or lines that wrap.
    #[test]
    fn a_line_each_and_the_rest_counted() {
        let mut pace = Pace::default();
        pace.look(&[moving(3, 100), waiting()], 0.0);
        let now = [moving(3, 400), waiting()];
        pace.look(&now, 2.0);
        assert_eq!(
            block(&now, usize::MAX, &pace, plain),
            "\
================================== Transfers ==================================
ownership     3  node1 -> node2  |====      |  40%     150/s       4s
hinted        4  node1 -> node3  waits: node3, which is not reachable
-------------------------------------------------------------------------------
Active:1 / Waiting:1   150 keys/s, 15.0 kB/s, 600 keys left, 4s
"
        );
        assert!(block(&[], 8, &pace, plain).ends_with("No transfers active\n"));
        let mut long = vec![waiting(); 48];
        long[0].last_error = Some("a very long reason ".repeat(9));
        long[1].from = "a-host-with-a-long-name.example".to_owned();
        let text = block(&long, 19, &pace, plain);
        assert!(text.contains("and 29 more") && text.contains("..."));
        assert_eq!(text.lines().count(), 24 - 1, "a line is for the cursor");
        assert!(
            text.lines().all(|line| line.chars().count() <= WIDTH),
            "{text}"
        );
    }

    /// Lost without it: a block that got shorter leaves lines of the one before on the screen.
    #[test]
    fn a_block_is_drawn_over_the_one_before() {
        assert_eq!(over(0, "a\nb\n"), "a\x1b[K\nb\x1b[K\n\x1b[J");
        assert_eq!(over(2, "c\n"), "\x1b[2A\rc\x1b[K\n\x1b[J");
    }
}
