//! Lays out `rkv top` for any terminal size: rates, alarms, members, transfers, keyspaces, hot
//! keys and busy partitions.
//!
//! If space is short, each section keeps its first lines and says how many it omits. Wide terminals
//! get two columns.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use super::Snapshot;
use super::metrics::MemberStats;
use crate::output::Colour;
use crate::output::table::bytes;
use crate::output::table::key_count;
use crate::output::time_format::span;
use rkv_api::documents::{Member, Status, Transfer};

/// Minimum terminal width for the two-column layout.
const MIN_TWO_COLUMN_WIDTH: usize = 150;
/// Space between the two columns.
const GAP: usize = 3;
/// Maximum number of hot keys that are shown.
const MAX_HOT_KEYS: usize = 10;
/// Alarms take at most the screen height divided by this.
const ALARM_HEIGHT_DIVISOR: usize = 3;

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

    /// Truncates or pads the text to exactly `width` columns.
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

/// The column by which members are sorted.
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
    (Sort::Processor, "CPU"),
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

    /// Returns the order by the next column.
    pub(super) fn next(self) -> Order {
        Order {
            sort: SORTS[(self.at() + 1) % SORTS.len()].0,
            is_reversed: false,
        }
    }

    /// Returns the reverse order.
    pub(super) fn reversed(self) -> Order {
        Order {
            is_reversed: !self.is_reversed,
            ..self
        }
    }

    /// Returns the label shown in the footer.
    pub(super) fn name(self) -> String {
        let reversed = if self.is_reversed { ", reversed" } else { "" };
        format!("{}{reversed}", SORTS[self.at()].1)
    }

    /// Compares two members: numbers in descending order, names alphabetically.
    fn compare(self, one: (&Member, &MemberStats), other: (&Member, &MemberStats)) -> Ordering {
        let requests = |it: &MemberStats| it.reads_per_s + it.writes_per_s + it.commands_per_s;
        let higher = |one: f64, other: f64| other.total_cmp(&one);
        let by_column = match self.sort {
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
        let order = by_column.then_with(|| one.0.name.cmp(&other.0.name));
        match self.is_reversed {
            true => order.reverse(),
            false => order,
        }
    }
}

fn slowest(it: &MemberStats) -> Option<f64> {
    let all = it.reads_within_s.into_iter().chain(it.writes_within_s);
    all.reduce(f64::max)
}

/// A section of the page: a heading and its lines.
struct Section {
    heading: String,
    lines: Vec<Cell>,
}

/// Lays out the page for `width` columns and at most `height` lines, if given.
pub(super) fn page(
    snapshot: &Snapshot,
    order: Order,
    width: usize,
    height: Option<usize>,
) -> Vec<Vec<Cell>> {
    let max_lines = height.map_or(usize::MAX, |height| (height / ALARM_HEIGHT_DIVISOR).max(2));
    let mut lines = head(snapshot, width);
    lines.extend(alarms(&snapshot.status, width, max_lines));
    let max_lines = height.map_or(usize::MAX, |height| height.saturating_sub(lines.len()));
    let mut page: Vec<Vec<Cell>> = lines.into_iter().map(|line| vec![line]).collect();
    let column = match width >= MIN_TWO_COLUMN_WIDTH {
        true => (width - GAP) / 2,
        false => width,
    };
    let left = [
        members(snapshot, order, column),
        transfers(&snapshot.status, column),
    ];
    let right = [
        keyspaces(snapshot, column),
        hot_keys(snapshot, column),
        busiest(&snapshot.status, column),
    ];
    if width < MIN_TWO_COLUMN_WIDTH {
        let sections: Vec<Section> = left.into_iter().chain(right).collect();
        page.extend(fit(sections, max_lines).into_iter().map(|line| vec![line]));
    } else {
        let (left, right) = (fit(left.into(), max_lines), fit(right.into(), max_lines));
        let at = |cells: &[Cell], line: usize| cells.get(line).cloned().unwrap_or_default();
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

/// Stacks the sections into at most `max_lines` lines, shortening the longest first. Trailing
/// sections are dropped if two lines per section do not fit.
fn fit(mut sections: Vec<Section>, max_lines: usize) -> Vec<Cell> {
    sections.retain(|section| !section.lines.is_empty());
    while sections.len() * 2 > max_lines {
        sections.pop();
    }
    let mut line_counts: Vec<usize> = sections.iter().map(|section| section.lines.len()).collect();
    while line_counts.iter().map(|lines| lines + 1).sum::<usize>() > max_lines {
        match line_counts.iter_mut().max() {
            Some(longest) if *longest > 1 => *longest -= 1,
            _ => break,
        }
    }
    let mut lines = Vec::new();
    for (section, allotted) in sections.into_iter().zip(line_counts) {
        lines.push(Cell::of(Colour::Bold, section.heading));
        let all = section.lines.len();
        let visible = if allotted < all { allotted - 1 } else { all };
        lines.extend(section.lines.into_iter().take(visible));
        if visible < all {
            lines.push(Cell::plain(format!("  and {} more", all - visible)));
        }
    }
    lines
}

fn head(snapshot: &Snapshot, width: usize) -> Vec<Cell> {
    let status = &snapshot.status;
    let colour = match status.health.as_str() {
        "ok" if status.troubles.is_empty() => Colour::Green,
        "no-quorum" => Colour::Red,
        _ => Colour::Yellow,
    };
    let partitions = status.partitions;
    let name = status.cluster.as_deref().unwrap_or("rkv");
    let mut first = format!("{name}: {}", status.health);
    for (count, label) in [
        (partitions.ok, "partitions healthy"),
        (partitions.degraded, "partitions degraded"),
        (partitions.no_quorum, "partitions without quorum"),
        (status.hints.unwrap_or(0), "hints"),
    ] {
        if count > 0 {
            first += &format!(", {count} {label}");
        }
    }
    let seen_by = format!(
        "seen by {}, epoch {}",
        status.node.as_deref().unwrap_or("this node"),
        status.epoch.unwrap_or(0)
    );
    let gap = width.saturating_sub(first.chars().count() + seen_by.len());
    if gap > 1 {
        first = format!("{first}{}{seen_by}", " ".repeat(gap));
    }
    let mut lines = vec![Cell::of(colour, first)];
    lines.extend(
        snapshot
            .notice
            .iter()
            .map(|notice| Cell::of(Colour::Red, notice.clone())),
    );
    if snapshot.stats.is_empty() {
        lines.push(Cell::plain("request rates unknown".to_owned()));
        return lines;
    }
    let all = MemberStats::of_all(snapshot.stats.values());
    let p99 = |s: Option<f64>| s.map_or(String::new(), |s| format!(" (p99 {})", duration(s)));
    lines.push(Cell::plain(format!(
        "{} reads/s{}, {} writes/s{}, {} failed/s, {} Redis commands/s",
        rate(all.reads_per_s),
        p99(all.reads_within_s),
        rate(all.writes_per_s),
        p99(all.writes_within_s),
        rate(all.failed_per_s),
        rate(all.commands_per_s)
    )));
    lines
}

fn alarms(status: &Status, width: usize, max_lines: usize) -> Vec<Cell> {
    let mut lines = Vec::new();
    let causes = status.troubles.iter();
    for trouble in causes.filter(|alarm| alarm.consequence_of.is_none()) {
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
        let text = format!("{} has requested to join: rkv cluster plan", member.name);
        Cell::of(Colour::Yellow, text)
    }));
    lines.extend(status.warnings.iter().map(Cell::plain));
    if lines.len() > max_lines {
        let more = lines.len() - max_lines + 1;
        lines.truncate(max_lines - 1);
        lines.push(Cell::plain(format!("  and {more} more lines: rkv status")));
    }
    for line in &mut lines {
        line.text = cut(&line.text, width);
    }
    lines
}

/// Lays out rows under their titles, dropping trailing columns that do not fit. The first `texts`
/// columns are left-aligned; the others are numeric and right-aligned.
fn table(
    titles: &[&str],
    texts: usize,
    rows: Vec<(Option<Colour>, Vec<String>)>,
    width: usize,
) -> Section {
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
    Section {
        heading: line(&heading),
        lines: lines.collect(),
    }
}

fn members(snapshot: &Snapshot, order: Order, width: usize) -> Section {
    let status = &snapshot.status;
    let none = MemberStats::default();
    let stats_of = |member: &Member| snapshot.stats.get(&member.name);
    let mut all: Vec<&Member> = status.members.iter().collect();
    all.sort_by(|one, other| {
        let stats = [one, other].map(|it| stats_of(it).unwrap_or(&none));
        order.compare((*one, stats[0]), (*other, stats[1]))
    });
    let rows = all.into_iter().map(|member| {
        let since = |at: Option<u64>| at.map(|at| span(status.now_ms.saturating_sub(at)));
        let (colour, state) = match (member.reachable, member.status.as_str()) {
            (false, "joining") | (true, "joining" | "leaving" | "exiting" | "down") => {
                (Some(Colour::Yellow), member.status.clone())
            }
            (false, _) => {
                let away = since(member.unreachable_since_ms);
                let away = away.map_or("offline".to_owned(), |span| format!("offline {span}"));
                (Some(Colour::Red), away)
            }
            (true, _) => (None, "up".to_owned()),
        };
        let stat =
            |render: fn(&MemberStats) -> String| stats_of(member).map_or("--".to_owned(), render);
        // A node without `/proc` exports neither its memory nor its CPU time.
        let measured = stats_of(member).filter(|it| it.memory_bytes > 0.0);
        let process = |render: fn(&MemberStats) -> String| measured.map_or("--".to_owned(), render);
        let cells = vec![
            member.name.clone(),
            state,
            stat(|it| rate(it.reads_per_s)),
            stat(|it| rate(it.writes_per_s)),
            stat(|it| slowest(it).map_or("--".to_owned(), duration)),
            process(|it| format!("{:.0} %", it.processor_percent)),
            process(|it| bytes(it.memory_bytes as u64)),
            member.disk_free_bytes.map_or("--".to_owned(), bytes),
            format!("{:.1} %", member.shares().0),
            stat(|it| rate(it.commands_per_s)),
            since(member.up_since_ms.filter(|_| member.reachable)).unwrap_or("--".to_owned()),
        ];
        (colour, cells)
    });
    let titles = [
        "Member",
        "State",
        "Reads/s",
        "Writes/s",
        "p99",
        "CPU",
        "Memory",
        "Disk free",
        "Ring",
        "Redis/s",
        "Up",
    ];
    table(&titles, 2, rows.collect(), width)
}

/// Renders transfers, with one line for all that share source, target, kind and wait reason.
fn transfers(status: &Status, width: usize) -> Section {
    let mut groups: BTreeMap<_, Vec<&Transfer>> = BTreeMap::new();
    for it in &status.transfers {
        // Active transfers sort first.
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
            let sum = |field: fn(&Transfer) -> u64| all.iter().map(|it| field(it)).sum::<u64>();
            let (done, total) = (sum(|it| it.keys_done), sum(|it| it.keys_total));
            let per_s: f64 = all.iter().map(|it| it.keys_per_s).sum();
            let left = all.iter().filter_map(|it| it.eta_s).reduce(f64::max);
            let obstacle = match (error, waiting_for) {
                (Some(error), _) => error.clone(),
                (None, Some(condition)) => format!("waits for {condition}"),
                (None, None) => left.map_or(String::new(), |left| {
                    format!("{} left", span((left * 1_000.0) as u64))
                }),
            };
            let cells = vec![
                format!("{from} -> {to}"),
                kind.clone(),
                obstacle,
                all.len().to_string(),
                format!("{done}/{total}"),
                rate(per_s),
            ];
            (error.is_some().then_some(Colour::Red), cells)
        });
    let titles = ["Transfers", "Kind", "State", "Partitions", "Keys", "Keys/s"];
    table(&titles, 3, rows.collect(), width)
}

/// Renders each keyspace, followed by its shards if it has several.
fn keyspaces(snapshot: &Snapshot, width: usize) -> Section {
    let mut rows = Vec::new();
    for keyspace in &snapshot.keyspaces {
        let shards = &keyspace.shards;
        let load = |load: Option<u64>| load.map_or("--".to_owned(), |load| load.to_string());
        let all: Option<u64> = shards.iter().map(|it| it.load).sum();
        let all = all.filter(|_| !shards.is_empty());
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
                key_count(keyspace.known_keys()),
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
                vec![
                    slots,
                    state,
                    leader(it),
                    key_count(it.known_keys()),
                    load(it.load),
                ],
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

/// Renders the keys with the highest command rates.
fn hot_keys(snapshot: &Snapshot, width: usize) -> Section {
    let quorum = snapshot.status.hot_keys.iter();
    let mut all = Vec::from_iter(quorum.map(|key| (key, &key.keyspace)));
    for keyspace in &snapshot.keyspaces {
        let keys = keyspace.shards.iter().flat_map(|shard| &shard.hot_keys);
        all.extend(keys.map(|key| (key, &keyspace.name)));
    }
    all.sort_by_key(|(it, _)| std::cmp::Reverse(it.commands_per_s));
    let rows = all.into_iter().take(MAX_HOT_KEYS).map(|(it, keyspace)| {
        let (key, rate) = (cut(&it.key, width / 2), it.commands_per_s.to_string());
        (None, vec![key, keyspace.clone(), rate])
    });
    let titles = ["Hot key", "Keyspace", "Commands/s"];
    table(&titles, 2, rows.collect(), width)
}

/// Renders the partitions with the highest request rates.
fn busiest(status: &Status, width: usize) -> Section {
    let rows = status.busiest.iter().map(|it| {
        let cells = vec![
            it.partition.to_string(),
            it.nodes.join(", "),
            rate(it.per_s),
        ];
        (None, cells)
    });
    table(
        &["Busy partition", "Nodes", "Commands/s"],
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

    fn snapshot(members: usize) -> Snapshot {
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
                "remedy": "start it, or fix its network"}],
        });
        let keyspaces = json!([
            {"name": "default", "rule": "lww", "properties": {}, "keys": 100},
            {"name": "strong", "rule": "strong", "properties": {}, "keys": 7, "shards": [
                {"first_slot": 0, "last_slot": 16383, "leader": "node1", "nodes": ["node1"], "keys": 7, "load": 12,
                    "hot_keys": [{"key": "visits", "commands_per_s": 900}]}]},
        ]);
        let stats = |reads_per_s: f64| MemberStats {
            reads_per_s,
            reads_within_s: Some(0.0012),
            ..MemberStats::default()
        };
        Snapshot {
            status: serde_json::from_value(status).unwrap(),
            keyspaces: serde_json::from_value(keyspaces).unwrap(),
            stats: [("node1", 10.0), ("node3", 2_000.0)]
                .map(|(name, reads)| (name.to_owned(), stats(reads)))
                .into(),
            notice: None,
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

    #[test]
    fn page_fits_and_shows_alarms_at_every_size() {
        let lines = text(&page(&snapshot(3), Order::default(), 80, Some(23)));
        assert_eq!(
            lines.join("\n"),
            "\
rkv: degraded, 16 partitions degraded, 160 hints          seen by node1, epoch 7
2010 reads/s (p99 1.2 ms), 0 writes/s, 0 failed/s, 0 Redis commands/s
node2: unreachable (for 2 min)
  -> start it, or fix its network
Member  State          Reads/s  Writes/s     p99  CPU  Memory  Disk free    Ring
node1   up                  10         0  1.2 ms   --      --    12.3 GB  33.3 %
node2   offline 2 min       --        --      --   --      --    12.3 GB  33.3 %
node3   up                2000         0  1.2 ms   --      --    12.3 GB  33.3 %
Transfers       Kind    State                                    Partitions
node1 -> node2  hinted  waits for node2, which is not reachable          16
Keyspace  Rule    Leader  Keys  Commands/s
default   lww     --       100          --
strong    strong  node1      7          12
Hot key  Keyspace  Commands/s
visits   strong           900
Busy partition  Nodes                Commands/s
5               node1, node2, node3        1234"
        );
        for members in [1, 3, 40] {
            for (width, height) in [(20, 5), (80, 24), (80, 10), (149, 30), (200, 50)] {
                let page = page(&snapshot(members), Order::default(), width, Some(height));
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
        let wide = text(&page(&snapshot(3), Order::default(), 200, Some(50)));
        assert!(
            wide.iter()
                .any(|line| line.contains("Member") && line.contains("Keyspace"))
        );
    }

    #[test]
    fn members_sort_by_the_selected_column() {
        let first = |order: Order| {
            let lines = text(&page(&snapshot(3), order, 80, None));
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
