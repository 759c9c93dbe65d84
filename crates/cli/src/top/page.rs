//! What `rkv top` shows, made for any size: what is wrong first, then rates, members, transfers, keyspaces and busy partitions.
//!
//! Where there is no room for all, each part keeps its first lines and says how many there are more. Wide terminals have two columns.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::super::output::Colour;
use super::super::table::bytes;
use super::super::when::span;
use super::Seen;
use super::figures::Figures;
use rkv_api::documents::{Member, Status, Transfer};

/// From so many columns on there are two of everything.
const WIDE: usize = 150;
/// Between them.
const GAP: usize = 3;
/// At most a part of the screen this large tells what is wrong.
const TROUBLES: usize = 3;

/// A line, or a part of one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Cell {
    pub(super) colour: Option<Colour>,
    pub(super) text: String,
}

impl Cell {
    fn plain(text: impl Into<String>) -> Cell {
        Cell {
            colour: None,
            text: text.into(),
        }
    }

    fn of(colour: Colour, text: impl Into<String>) -> Cell {
        Cell {
            colour: Some(colour),
            text: text.into(),
        }
    }

    /// Cut to so many columns, or filled up to them.
    fn fitted(mut self, width: usize) -> Cell {
        self.text = cut(&self.text, width);
        let missing = width - self.text.chars().count();
        self.text += &" ".repeat(missing);
        self
    }
}

fn cut(text: &str, width: usize) -> String {
    match text.char_indices().nth(width) {
        None => text.to_owned(),
        Some(_) if width < 3 => text.chars().take(width).collect(),
        Some(_) => text.chars().take(width - 2).collect::<String>() + "..",
    }
}

/// By what members are sorted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Sort {
    #[default]
    Name,
    Requests,
    Latency,
    Processor,
    Memory,
    Disk,
}

const SORTS: [(Sort, &str); 6] = [
    (Sort::Name, "name"),
    (Sort::Requests, "requests"),
    (Sort::Latency, "latency"),
    (Sort::Processor, "processor"),
    (Sort::Memory, "memory"),
    (Sort::Disk, "free disk"),
];

/// The order of members.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Order {
    sort: Sort,
    is_reversed: bool,
}

impl Order {
    fn at(self) -> usize {
        SORTS
            .iter()
            .position(|(it, _)| *it == self.sort)
            .unwrap_or(0)
    }

    /// By the next figure.
    pub(super) fn next(self) -> Order {
        Order {
            sort: SORTS[(self.at() + 1) % SORTS.len()].0,
            is_reversed: false,
        }
    }

    /// The other way round.
    pub(super) fn reversed(self) -> Order {
        Order {
            is_reversed: !self.is_reversed,
            ..self
        }
    }

    /// What the last line says of it.
    pub(super) fn name(self) -> String {
        let reversed = if self.is_reversed { ", reversed" } else { "" };
        format!("{}{reversed}", SORTS[self.at()].1)
    }

    /// Those with the highest figures come first, and names by the alphabet.
    fn of(self, one: (&Member, &Figures), other: (&Member, &Figures)) -> Ordering {
        let requests = |it: &Figures| it.reads_per_s + it.writes_per_s + it.commands_per_s;
        let higher = |one: f64, other: f64| other.total_cmp(&one);
        let by_figure = match self.sort {
            Sort::Name => Ordering::Equal,
            Sort::Requests => higher(requests(one.1), requests(other.1)),
            Sort::Latency => higher(
                slowest(one.1).unwrap_or(0.0),
                slowest(other.1).unwrap_or(0.0),
            ),
            Sort::Processor => higher(one.1.processor_percent, other.1.processor_percent),
            Sort::Memory => higher(one.1.memory_bytes, other.1.memory_bytes),
            Sort::Disk => other.0.disk_free_bytes.cmp(&one.0.disk_free_bytes),
        };
        let order = by_figure.then_with(|| one.0.name.cmp(&other.0.name));
        match self.is_reversed {
            true => order.reverse(),
            false => order,
        }
    }
}

fn slowest(it: &Figures) -> Option<f64> {
    let all = it.reads_within_s.into_iter().chain(it.writes_within_s);
    all.reduce(f64::max)
}

/// A part of the page: a line that names it, and its own.
struct Part {
    heading: String,
    lines: Vec<Cell>,
}

/// The page for so many columns, and so many lines if they are bounded.
pub(super) fn page(
    seen: &Seen,
    order: Order,
    width: usize,
    height: Option<usize>,
) -> Vec<Vec<Cell>> {
    let most = height.map_or(usize::MAX, |height| (height / TROUBLES).max(2));
    let mut lines = head(seen, width);
    lines.extend(troubles(&seen.status, width, most));
    let room = height.map_or(usize::MAX, |height| height.saturating_sub(lines.len()));
    let mut page: Vec<Vec<Cell>> = lines.into_iter().map(|line| vec![line]).collect();
    let column = match width >= WIDE {
        true => (width - GAP) / 2,
        false => width,
    };
    let left = [
        members(seen, order, column),
        transfers(&seen.status, column),
    ];
    let right = [keyspaces(seen, column), busiest(&seen.status, column)];
    if width < WIDE {
        let parts: Vec<Part> = left.into_iter().chain(right).collect();
        page.extend(fit(parts, room).into_iter().map(|line| vec![line]));
    } else {
        let (left, right) = (fit(left.into(), room), fit(right.into(), room));
        let at = |of: &[Cell], line: usize| of.get(line).cloned().unwrap_or_default();
        page.extend((0..left.len().max(right.len())).map(|line| {
            let gap = Cell::plain(" ".repeat(GAP));
            vec![
                at(&left, line).fitted(column),
                gap,
                at(&right, line).fitted(column),
            ]
        }));
    }
    page.truncate(height.unwrap_or(usize::MAX));
    for line in &mut page {
        if let [only] = &mut line[..] {
            only.text = cut(&only.text, width);
        }
    }
    page
}

/// The parts one below the other. Where they are too long, those that show the most lose lines first; the last ones go where there is
/// no room for two lines of each.
fn fit(mut parts: Vec<Part>, room: usize) -> Vec<Cell> {
    parts.retain(|part| !part.lines.is_empty());
    while parts.len() * 2 > room {
        parts.pop();
    }
    let mut shown: Vec<usize> = parts.iter().map(|part| part.lines.len()).collect();
    while shown.iter().map(|lines| lines + 1).sum::<usize>() > room {
        match shown.iter_mut().max() {
            Some(longest) if *longest > 1 => *longest -= 1,
            _ => break,
        }
    }
    let mut lines = Vec::new();
    for (part, shown) in parts.into_iter().zip(shown) {
        lines.push(Cell::of(Colour::Bold, part.heading));
        let all = part.lines.len();
        let whole = if shown < all { shown - 1 } else { all };
        lines.extend(part.lines.into_iter().take(whole));
        if whole < all {
            lines.push(Cell::plain(format!("  and {} more", all - whole)));
        }
    }
    lines
}

fn head(seen: &Seen, width: usize) -> Vec<Cell> {
    let status = &seen.status;
    let colour = match status.health.as_str() {
        "ok" if status.troubles.is_empty() => Colour::Green,
        "no-quorum" => Colour::Red,
        _ => Colour::Yellow,
    };
    let partitions = status.partitions;
    let name = status.cluster.as_deref().unwrap_or("rkv");
    let mut first = format!("{name}: {}", status.health);
    for (count, what) in [
        (partitions.ok, "partitions whole"),
        (partitions.degraded, "partitions degraded"),
        (partitions.no_quorum, "partitions without quorum"),
        (status.hints.unwrap_or(0), "hints"),
    ] {
        if count > 0 {
            first += &format!(", {count} {what}");
        }
    }
    let seen_by = format!(
        "seen by {}, epoch {}",
        status.node.as_deref().unwrap_or("its node"),
        status.epoch.unwrap_or(0)
    );
    let gap = width.saturating_sub(first.chars().count() + seen_by.len());
    if gap > 1 {
        first = format!("{first}{}{seen_by}", " ".repeat(gap));
    }
    let mut lines = vec![Cell::of(colour, first)];
    lines.extend(
        seen.note
            .iter()
            .map(|note| Cell::of(Colour::Red, note.clone())),
    );
    let all = Figures::of_all(seen.figures.values());
    let within =
        |of: Option<f64>| of.map_or(String::new(), |of| format!(" (99 % in {})", duration(of)));
    lines.push(Cell::plain(format!(
        "{} reads/s{}, {} writes/s{}, {} failed/s, {} Redis commands/s",
        rate(all.reads_per_s),
        within(all.reads_within_s),
        rate(all.writes_per_s),
        within(all.writes_within_s),
        rate(all.failed_per_s),
        rate(all.commands_per_s)
    )));
    lines
}

fn troubles(status: &Status, width: usize, most: usize) -> Vec<Cell> {
    let mut lines = Vec::new();
    for trouble in &status.troubles {
        let since = trouble
            .since_ms
            .map(|since| status.now_ms.saturating_sub(since));
        let since = since.map_or(String::new(), |ms| format!(" (for {})", span(ms)));
        let text = format!("{}: {}{since}", trouble.node, trouble.what);
        lines.push(Cell::of(Colour::Red, text));
        lines.push(Cell::plain(format!("  -> {}", trouble.remedy)));
    }
    if status.handoff_paused {
        lines.push(Cell::of(
            Colour::Yellow,
            "transfers are paused: rkv cluster handoff resume",
        ));
    }
    let joining = status.members.iter().filter(|it| it.status == "joining");
    lines.extend(joining.map(|member| {
        let text = format!("{} would like to join: rkv cluster plan", member.name);
        Cell::of(Colour::Yellow, text)
    }));
    lines.extend(status.warnings.iter().map(Cell::plain));
    if lines.len() > most {
        let more = lines.len() - most + 1;
        lines.truncate(most - 1);
        lines.push(Cell::plain(format!("  and {more} lines more: rkv status")));
    }
    for line in &mut lines {
        line.text = cut(&line.text, width);
    }
    lines
}

/// Rows below their titles. Columns that do not fit are left out, the last ones first; numbers, which are all but the first columns, stand
/// to the right.
fn table(
    titles: &[&str],
    texts: usize,
    rows: Vec<(Option<Colour>, Vec<String>)>,
    width: usize,
) -> Part {
    let longest = |column: usize| {
        let cells = rows.iter().map(|(_, cells)| cells[column].chars().count());
        cells.chain([titles[column].len()]).max().unwrap_or(0)
    };
    let widths: Vec<usize> = (0..titles.len()).map(longest).collect();
    let mut columns = titles.len();
    let needs = |columns: usize| widths[..columns].iter().map(|it| it + 2).sum::<usize>() - 2;
    while columns > 2 && needs(columns) > width {
        columns -= 1;
    }
    let line = |cells: &[String]| {
        let cells = cells.iter().zip(&widths).take(columns).enumerate();
        let cells = cells.map(|(at, (cell, &width))| match at < texts {
            true => format!("{cell:<width$}"),
            false => format!("{cell:>width$}"),
        });
        cells.collect::<Vec<_>>().join("  ")
    };
    let heading: Vec<String> = titles.iter().map(|title| (*title).to_owned()).collect();
    let lines = rows.iter().map(|(colour, cells)| Cell {
        colour: *colour,
        text: line(cells),
    });
    Part {
        heading: line(&heading),
        lines: lines.collect(),
    }
}

fn members(seen: &Seen, order: Order, width: usize) -> Part {
    let status = &seen.status;
    let none = Figures::default();
    let of = |member: &Member| seen.figures.get(&member.name);
    let mut all: Vec<&Member> = status.members.iter().collect();
    all.sort_by(|one, other| {
        let figures = [one, other].map(|it| of(it).unwrap_or(&none));
        order.of((*one, figures[0]), (*other, figures[1]))
    });
    let rows = all.into_iter().map(|member| {
        let since = |at: Option<u64>| at.map(|at| span(status.now_ms.saturating_sub(at)));
        let (colour, state) = match (member.reachable, member.status.as_str()) {
            (false, "joining") | (true, "joining" | "leaving" | "exiting" | "down") => {
                (Some(Colour::Yellow), member.status.clone())
            }
            (false, _) => {
                let away = since(member.unreachable_since_ms);
                let away = away.map_or("away".to_owned(), |span| format!("away {span}"));
                (Some(Colour::Red), away)
            }
            (true, _) => (None, "up".to_owned()),
        };
        let figure = |told: fn(&Figures) -> String| of(member).map_or("--".to_owned(), told);
        let cells = vec![
            member.name.clone(),
            state,
            figure(|it| rate(it.reads_per_s)),
            figure(|it| rate(it.writes_per_s)),
            figure(|it| slowest(it).map_or("--".to_owned(), duration)),
            figure(|it| format!("{:.0} %", it.processor_percent)),
            figure(|it| bytes(it.memory_bytes as u64)),
            member.disk_free_bytes.map_or("--".to_owned(), bytes),
            format!("{:.1} %", member.ring_percent),
            figure(|it| rate(it.commands_per_s)),
            since(member.up_since_ms.filter(|_| member.reachable)).unwrap_or("--".to_owned()),
        ];
        (colour, cells)
    });
    let titles = [
        "Member",
        "State",
        "Reads/s",
        "Writes/s",
        "99 % in",
        "CPU",
        "Memory",
        "Disk free",
        "Ring",
        "Redis/s",
        "Up",
    ];
    table(&titles, 2, rows.collect(), width)
}

/// Those between the same two nodes that wait for the same thing are one line.
fn transfers(status: &Status, width: usize) -> Part {
    let mut groups: BTreeMap<_, Vec<&Transfer>> = BTreeMap::new();
    for it in &status.transfers {
        // What runs comes first.
        let key = (
            it.state != "active",
            &it.from,
            &it.to,
            &it.kind,
            &it.waiting_for,
            &it.last_error,
        );
        groups.entry(key).or_default().push(it);
    }
    let rows = groups
        .into_iter()
        .map(|((_, from, to, kind, waiting_for, error), all)| {
            let sum = |of: fn(&Transfer) -> u64| all.iter().map(|it| of(it)).sum::<u64>();
            let (done, total) = (sum(|it| it.keys_done), sum(|it| it.keys_total));
            let per_s: f64 = all.iter().map(|it| it.keys_per_s).sum();
            let left = all.iter().filter_map(|it| it.eta_s).reduce(f64::max);
            let what = match kind.as_str() {
                "ownership" => "moves",
                "hinted" => "missed writes",
                other => other,
            };
            let why = match (error, waiting_for) {
                (Some(error), _) => error.clone(),
                (None, Some(what)) => format!("waits for {what}"),
                (None, None) => left.map_or(String::new(), |left| {
                    format!("{} left", span((left * 1_000.0) as u64))
                }),
            };
            let cells = vec![
                format!("{from} -> {to}"),
                what.to_owned(),
                why,
                all.len().to_string(),
                format!("{done}/{total}"),
                rate(per_s),
            ];
            (error.is_some().then_some(Colour::Red), cells)
        });
    let titles = ["Transfers", "Kind", "Now", "Partitions", "Keys", "Keys/s"];
    table(&titles, 3, rows.collect(), width)
}

/// Each keyspace, and the shards of one that has several.
fn keyspaces(seen: &Seen, width: usize) -> Part {
    let mut rows = Vec::new();
    for keyspace in &seen.keyspaces {
        let shards = &keyspace.shards;
        let load = |load: Option<u64>| load.map_or("--".to_owned(), |load| load.to_string());
        let all = shards
            .iter()
            .filter_map(|it| it.load)
            .reduce(|sum, it| sum + it);
        let leader =
            |it: &rkv_api::documents::Shard| it.leader.clone().unwrap_or("no leader".to_owned());
        let lacks_leader = shards.iter().any(|it| it.leader.is_none());
        let leads = match &shards[..] {
            [] => "--".to_owned(),
            [only] => leader(only),
            _ => format!("{} shards", shards.len()),
        };
        rows.push((
            lacks_leader.then_some(Colour::Red),
            vec![
                keyspace.name.clone(),
                keyspace.rule.clone(),
                leads,
                keyspace.keys.to_string(),
                load(all),
            ],
        ));
        let several = shards.iter().filter(|_| shards.len() > 1);
        rows.extend(several.map(|it| {
            let state = it.state.clone().unwrap_or_default();
            let slots = format!("  slots {} to {}", it.first_slot, it.last_slot);
            let colour = it.leader.is_none().then_some(Colour::Red);
            (
                colour,
                vec![slots, state, leader(it), it.keys.to_string(), load(it.load)],
            )
        }));
    }
    table(
        &["Keyspace", "Rule", "Leader", "Keys", "Commands/s"],
        3,
        rows,
        width,
    )
}

/// The partitions whose copies are asked the most.
fn busiest(status: &Status, width: usize) -> Part {
    let rows = status.busiest.iter().map(|it| {
        let cells = vec![
            it.partition.to_string(),
            it.nodes.join(", "),
            rate(it.per_s),
        ];
        (None, cells)
    });
    table(
        &["Busy partition", "On", "Commands/s"],
        2,
        rows.collect(),
        width,
    )
}

fn rate(per_s: f64) -> String {
    match per_s {
        0.05..9.95 => format!("{per_s:.1}"),
        _ => format!("{per_s:.0}"),
    }
}

fn duration(seconds: f64) -> String {
    match seconds {
        1.0.. => format!("{seconds:.1} s"),
        0.01.. => format!("{:.0} ms", seconds * 1e3),
        0.001.. => format!("{:.1} ms", seconds * 1e3),
        _ => format!("{:.0} us", seconds * 1e6),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn seen(members: usize) -> Seen {
        let member = |at: usize| {
            json!({
                "name": format!("node{at}"), "status": "valid", "reachable": at != 2, "ring_percent": 33.3, "pending_percent": null,
                "peer": "127.0.0.1:1", "version": "0.1.0", "up_since_ms": 1_000, "unreachable_since_ms": (at == 2).then_some(880_000),
                "disk_free_bytes": 12_300_000_000_u64,
            })
        };
        let transfer = |partition: u16, state: &str| {
            json!({"kind": "hinted", "partition": partition, "from": "node1", "to": "node2", "state": state, "keys_total": 10,
                "waiting_for": (state != "active").then_some("node2, which is not reachable")})
        };
        let status = json!({
            "health": "degraded", "partitions": {"ok": 0, "degraded": 16, "no_quorum": 0}, "node": "node1", "cluster": "rkv",
            "epoch": 7, "hints": 160, "now_ms": 1_000_000,
            "members": (1..=members).map(member).collect::<Vec<_>>(),
            "transfers": (0..16).map(|at| transfer(at, "waiting")).collect::<Vec<_>>(),
            "busiest": [{"partition": 5, "nodes": ["node1", "node2", "node3"], "per_s": 1234.0}],
            "troubles": [{"node": "node2", "cause": "unreachable", "what": "unreachable", "since_ms": 880_000,
                "remedy": "start it, or mend its network"}],
        });
        let keyspaces = json!([
            {"name": "default", "rule": "lww", "properties": {}, "keys": 100},
            {"name": "strong", "rule": "strong", "properties": {}, "keys": 7, "shards": [
                {"first_slot": 0, "last_slot": 16383, "leader": "node1", "nodes": ["node1"], "keys": 7, "load": 12}]},
        ]);
        let figures = |reads_per_s: f64| Figures {
            reads_per_s,
            reads_within_s: Some(0.0012),
            ..Figures::default()
        };
        Seen {
            status: serde_json::from_value(status).unwrap(),
            keyspaces: serde_json::from_value(keyspaces).unwrap(),
            figures: [("node1", 10.0), ("node3", 2_000.0)]
                .map(|(name, reads)| (name.to_owned(), figures(reads)))
                .into(),
            note: None,
        }
    }

    fn text(page: &[Vec<Cell>]) -> Vec<String> {
        let line = |line: &Vec<Cell>| {
            line.iter()
                .map(|cell| cell.text.as_str())
                .collect::<String>()
        };
        page.iter()
            .map(|it| line(it).trim_end().to_owned())
            .collect()
    }

    /// Lost without it: who looks at a small terminal does not see which node it is, or a large one is left empty.
    #[test]
    fn what_counts_is_there_at_every_size() {
        let lines = text(&page(&seen(3), Order::default(), 80, Some(23)));
        assert_eq!(
            lines.join("\n"),
            "\
rkv: degraded, 16 partitions degraded, 160 hints          seen by node1, epoch 7
2010 reads/s (99 % in 1.2 ms), 0 writes/s, 0 failed/s, 0 Redis commands/s
node2: unreachable (for 2 min)
  -> start it, or mend its network
Member  State       Reads/s  Writes/s  99 % in  CPU  Memory  Disk free    Ring
node1   up               10         0   1.2 ms  0 %     0 B    12.3 GB  33.3 %
node2   away 2 min       --        --       --   --      --    12.3 GB  33.3 %
node3   up             2000         0   1.2 ms  0 %     0 B    12.3 GB  33.3 %
Transfers       Kind           Now
node1 -> node2  missed writes  waits for node2, which is not reachable
Keyspace  Rule    Leader  Keys  Commands/s
default   lww     --       100          --
strong    strong  node1      7          12
Busy partition  On                   Commands/s
5               node1, node2, node3        1234"
        );
        for members in [1, 3, 40] {
            for (width, height) in [(20, 5), (80, 24), (80, 10), (149, 30), (200, 50)] {
                let page = page(&seen(members), Order::default(), width, Some(height));
                let lines = text(&page);
                let fits = |line: &String| line.chars().count() <= width;
                assert!(
                    lines.len() <= height && lines.iter().all(fits),
                    "{lines:#?}"
                );
                assert!(
                    lines.iter().any(|line| line.starts_with("node2: unreach")),
                    "{lines:#?}"
                );
            }
        }
        let wide = text(&page(&seen(3), Order::default(), 200, Some(50)));
        assert!(
            wide.iter()
                .any(|line| line.contains("Member") && line.contains("Keyspace"))
        );
    }

    /// Lost without it: the busiest node stands anywhere.
    #[test]
    fn members_are_sorted_by_any_figure() {
        let first = |order: Order| {
            let lines = text(&page(&seen(3), order, 80, None));
            let at = lines
                .iter()
                .position(|line| line.starts_with("Member"))
                .unwrap();
            lines[at + 1][..5].to_owned()
        };
        let by_name = Order::default();
        assert_eq!(
            (first(by_name), first(by_name.reversed())),
            ("node1".into(), "node3".into())
        );
        assert_eq!(first(by_name.next()), "node3", "by requests");
        let around = (0..SORTS.len()).fold(by_name, |order, _| order.next());
        assert_eq!(
            (around, by_name.next().name().as_str()),
            (by_name, "requests")
        );
    }
}
