//! Renders `rkv cluster transfers --watch`: one line per transfer, as many as fit the terminal, and
//! the overall rate.
//!
//! Rates are computed from the progress between polls. Transfers that finish between two polls are
//! included, and each key counts once. On a terminal each frame overwrites the previous one;
//! otherwise frames are appended.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write;
use std::time::Instant;

use rkv_ring::handoff::PAUSED;
use terminal_size::{Height, terminal_size};

use crate::output::table::{WIDTH, bytes, rule, title};
use crate::output::{Colour, Output};
use rkv_api::documents::Transfer;

/// Maximum width of the `from -> to` column.
const ROUTE: usize = 22;
/// Width of a progress bar.
const BAR: usize = 10;
/// Lines not available to transfers: title, overflow count, rule, summary and cursor line.
const FRAME: usize = 5;
/// The assumed height of a terminal that does not report one.
const HEIGHT: usize = 24;
/// The window over which rates are averaged, in seconds.
const WINDOW_S: f64 = 10.0;

/// The state kept between frames.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    /// The height of the previous frame, which the next one overwrites.
    lines: usize,
    began: Option<Instant>,
    rates: RateTracker,
}

impl Watch {
    /// Returns the next frame.
    pub(crate) fn draw(&mut self, transfers: &[Transfer], output: &Output) -> String {
        let now_s = self.began.get_or_insert_with(Instant::now).elapsed();
        self.rates.record(transfers, now_s.as_secs_f64());
        let paint = |colour, text: &str| output.paint(colour, text);
        if !output.is_terminal() {
            return block(transfers, usize::MAX, &self.rates, paint);
        }
        let height = terminal_size().map_or(HEIGHT, |(_, Height(rows))| usize::from(rows));
        let max = height.saturating_sub(FRAME).max(1);
        let text = block(transfers, max, &self.rates, paint);
        let above = std::mem::replace(&mut self.lines, text.lines().count());
        overwrite(above, &text)
    }
}

/// An amount of transferred data.
#[derive(Debug, Clone, Copy, PartialEq, Default)]
struct Moved {
    keys: f64,
    bytes: f64,
}

/// Identifies a transfer by kind, partition, source and target.
type TransferId = (String, u16, String, String);

/// Tracks the overall rate and the rate of each transfer.
#[derive(Debug, Default)]
struct RateTracker {
    all: Rate,
    each: BTreeMap<TransferId, Rate>,
    /// The remaining and the completed amount of each transfer at the last poll.
    seen: BTreeMap<TransferId, (Moved, Moved)>,
}

/// Samples of time and cumulative amount, oldest first.
#[derive(Debug, Default)]
struct Rate {
    samples: VecDeque<(f64, Moved)>,
}

impl Rate {
    fn add(&mut self, now_s: f64, moved: Moved) {
        let before = self.samples.back().map(|(_, moved)| *moved);
        let before = before.unwrap_or_default();
        let sum = Moved {
            keys: before.keys + moved.keys,
            bytes: before.bytes + moved.bytes,
        };
        self.samples.push_back((now_s, sum));
        while self.samples.len() > 2
            && self
                .samples
                .front()
                .is_some_and(|(at, _)| now_s - at > WINDOW_S)
        {
            self.samples.pop_front();
        }
    }

    /// Returns the amount per second, which is zero until there are two samples.
    fn per_s(&self) -> Moved {
        let (Some((from_s, first)), Some((to_s, last))) =
            (self.samples.front(), self.samples.back())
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

fn transfer_id(it: &Transfer) -> TransferId {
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

impl RateTracker {
    fn record(&mut self, transfers: &[Transfer], now_s: f64) {
        // A settled transfer only verifies an old replica against its owner, and moves no data.
        let moving = transfers.iter().filter(|it| !it.settled);
        let now: BTreeMap<TransferId, (Moved, Moved)> = moving
            .map(|it| (transfer_id(it), (left(it), done(it))))
            .collect();
        let mut all = Moved::default();
        for (transfer_id, (was_left, was_done)) in &self.seen {
            // A transfer that has disappeared has sent its remainder.
            let moved = match now.get(transfer_id) {
                Some((_, done)) => Moved {
                    keys: (done.keys - was_done.keys).max(0.0),
                    bytes: (done.bytes - was_done.bytes).max(0.0),
                },
                None => *was_left,
            };
            all.keys += moved.keys;
            all.bytes += moved.bytes;
            self.each
                .entry(transfer_id.clone())
                .or_default()
                .add(now_s, moved);
        }
        self.all.add(now_s, all);
        self.each
            .retain(|transfer_id, _| now.contains_key(transfer_id));
        for it in transfers.iter().filter(|it| !it.settled) {
            let rate = self.each.entry(transfer_id(it)).or_default();
            // Measure from when the transfer becomes active.
            if rate.samples.is_empty() || it.state != "active" {
                *rate = Rate::default();
                rate.add(now_s, Moved::default());
            }
        }
        self.seen = now;
    }
}

/// Returns `text` with escape sequences that overwrite the previous `above` lines and erase any
/// leftovers.
fn overwrite(above: usize, text: &str) -> String {
    let mut drawn = match above {
        0 => String::new(),
        above => format!("\x1b[{above}A\r"),
    };
    for line in text.lines() {
        let _ = writeln!(drawn, "{line}\x1b[K");
    }
    drawn + "\x1b[J"
}

/// Renders the first `max` transfers and a summary of all.
fn block(
    transfers: &[Transfer],
    max: usize,
    rates: &RateTracker,
    paint: impl Fn(Colour, &str) -> String,
) -> String {
    let mut text = title("Transfers");
    if transfers.is_empty() {
        return text + "No transfers active\n";
    }
    let routes = transfers
        .iter()
        .take(max)
        .map(|it| route(it).chars().count());
    let width = routes.max().unwrap_or(0).min(ROUTE);
    for it in transfers.iter().take(max) {
        let rate = rates.each.get(&transfer_id(it)).map(Rate::per_s);
        text += &one(it, width, rate.unwrap_or_default().keys, &paint);
    }
    if let Some(more @ 1..) = transfers.len().checked_sub(max) {
        let _ = writeln!(text, "and {more} more");
    }
    text += &rule();
    text + &sum(transfers, rates.all.per_s())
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
    let available = WIDTH - start.chars().count();
    if let Some(error) = &it.last_error {
        return start + &paint(Colour::Red, &cut(&format!("failed: {error}"), available)) + "\n";
    }
    if it.state != "active" {
        let state = match it.waiting_for.as_deref() {
            Some(PAUSED) => PAUSED.to_owned(),
            Some(reason) => format!("waiting: {reason}"),
            None => "waiting".to_owned(),
        };
        return start + &paint(Colour::Yellow, &cut(&state, available)) + "\n";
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

/// Truncates `text` to `max` characters, with an ellipsis.
fn cut(text: &str, max: usize) -> String {
    match text.chars().count() <= max {
        true => text.to_owned(),
        false => text.chars().take(max - 3).collect::<String>() + "...",
    }
}

fn percent(it: &Transfer) -> String {
    match it.keys_total {
        0 => "--".to_owned(),
        total => format!("{}%", 100 * it.keys_done.min(total) / total),
    }
}

/// Summarizes all transfers in one line.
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

/// Formats a duration compactly: 12s, 3m05s, 2h10m.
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

    /// Summing the rates of short sequential transfers would overestimate the overall rate.
    #[test]
    fn overall_rate_is_measured_from_progress() {
        let mut rates = RateTracker::default();
        // 500 keys a second, one partition after the other, each in two seconds.
        for second in 0..20_u16 {
            let at = u64::from(second % 2) * 500;
            let mut now = vec![moving(second / 2, at)];
            now.extend((second / 2 + 1..10).map(|partition| moving(partition, 0)));
            rates.record(&now, f64::from(second));
        }
        let per_s = rates.all.per_s();
        assert_eq!(
            per_s,
            Moved {
                keys: 500.0,
                bytes: 50_000.0
            }
        );
        // A settled transfer does not count.
        let old = Transfer {
            settled: true,
            ..moving(3, 900)
        };
        let mut rates = RateTracker::default();
        rates.record(std::slice::from_ref(&old), 0.0);
        rates.record(
            &[Transfer {
                keys_done: 1000,
                ..old
            }],
            1.0,
        );
        assert_eq!(rates.all.per_s(), Moved::default());
    }

    #[test]
    fn frame_has_one_line_per_transfer_and_counts_the_overflow() {
        let mut rates = RateTracker::default();
        rates.record(&[moving(3, 100), waiting()], 0.0);
        let now = [moving(3, 400), waiting()];
        rates.record(&now, 2.0);
        assert_eq!(
            block(&now, usize::MAX, &rates, plain),
            "\
================================== Transfers ==================================
ownership     3  node1 -> node2  |====      |  40%     150/s       4s
hinted        4  node1 -> node3  waiting: node3, which is not reachable
-------------------------------------------------------------------------------
Active:1 / Waiting:1   150 keys/s, 15.0 kB/s, 600 keys left, 4s
"
        );
        assert!(block(&[], 8, &rates, plain).ends_with("No transfers active\n"));
        let mut long = vec![waiting(); 48];
        long[0].last_error = Some("a very long reason ".repeat(9));
        long[1].from = "a-host-with-a-long-name.example".to_owned();
        let text = block(&long, 19, &rates, plain);
        assert!(text.contains("and 29 more") && text.contains("..."));
        assert_eq!(text.lines().count(), 24 - 1, "the cursor needs a line");
        assert!(
            text.lines().all(|line| line.chars().count() <= WIDTH),
            "{text}"
        );
    }

    #[test]
    fn frame_overwrites_the_previous_one() {
        assert_eq!(overwrite(0, "a\nb\n"), "a\x1b[K\nb\x1b[K\n\x1b[J");
        assert_eq!(overwrite(2, "c\n"), "\x1b[2A\rc\x1b[K\n\x1b[J");
    }
}
