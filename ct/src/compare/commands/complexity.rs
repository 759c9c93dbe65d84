//! Tests that store reads and writes grow no faster with the size of a key than Redis documents,
//! unless `DIFFERENCES.md` lists the exception.
//!
//! The workloads are evaluated directly over a table that counts its reads, so the results are
//! deterministic. `--nocapture` prints them. The ageing tests of `rkv-types` cover tombstones, and
//! commands that a Raft group runs itself, such as scripts, are left out.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use rkv_resp::Reply;
use rkv_types::{BlockCache, Context, Entry, Evaluation, Format, ReadError, Table};

use super::catalogue::{self, Growth, Workload};
use super::fixtures::{self, Age, Shape};
use super::pattern::{Pattern, Request};
use super::testbed::FIRST_UNIQUE;

/// Both are above the sizes at which a collection changes its representation.
const SHAPES: [Shape; 2] = [Shape::new(2_000), Shape::new(10_000)];
/// The number of requests over which a cheap workload is averaged.
const REQUESTS: usize = 32;

/// The name of each count, and an increase per request that is too small to matter.
const METRICS: [(&str, usize); 3] = [
    ("entries read", 4),
    ("bytes read", 512),
    ("bytes written", 128),
];

type Counts = [usize; METRICS.len()];

/// Returns the factor by which a count may grow between the two shapes.
fn max_factor(growth: Growth) -> f64 {
    match growth {
        Growth::Constant => 1.5,
        Growth::Logarithmic => 2.0,
        Growth::Linear => 1.5 * SHAPES[1].elements as f64 / SHAPES[0].elements as f64,
    }
}

#[derive(Default)]
struct CountingTable {
    entries: BTreeMap<Bytes, Bytes>,
    entries_read: Cell<usize>,
    bytes_read: Cell<usize>,
}

impl CountingTable {
    /// Counts a range read. An empty one counts as one entry.
    fn count_range(&self, entries: &[Entry]) {
        let bytes = entries.iter().map(|(key, value)| key.len() + value.len());
        self.count(entries.len().max(1), bytes.sum());
    }

    fn count(&self, entries: usize, bytes: usize) {
        self.entries_read.update(|count| count + entries);
        self.bytes_read.update(|count| count + bytes);
    }
}

impl Table for CountingTable {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, ReadError> {
        let value = Table::get(&self.entries, key)?;
        self.count(1, key.len() + value.as_ref().map_or(0, Bytes::len));
        Ok(value)
    }

    fn range(&self, from: &[u8], to: &[u8], max_count: usize) -> Result<Vec<Entry>, ReadError> {
        Table::range(&self.entries, from, to, max_count).inspect(|it| self.count_range(it))
    }

    fn range_back(
        &self,
        from: &[u8],
        to: &[u8],
        max_count: usize,
    ) -> Result<Vec<Entry>, ReadError> {
        self.entries
            .range_back(from, to, max_count)
            .inspect(|it| self.count_range(it))
    }
}

/// A keyspace with the fixtures, as its leader evaluates it.
struct Keyspace {
    table: CountingTable,
    context: Context,
    blocks: BlockCache,
    shape: Shape,
    next_unique: usize,
}

impl Keyspace {
    fn new(workloads: &[Workload], shape: Shape, age: Age) -> Keyspace {
        let mut keyspace = Keyspace {
            table: CountingTable::default(),
            context: Context {
                now_ms: 1_800_000_000_000,
                format: Format::V2,
                is_unsharded: true,
                ..Context::default()
            },
            blocks: BlockCache::default(),
            shape,
            next_unique: FIRST_UNIQUE,
        };
        let script = fixtures::script(&catalogue::fixtures(workloads), shape, age).unwrap();
        for command in script.load.iter().chain(&script.churn) {
            keyspace.run(command);
        }
        keyspace
    }

    /// Evaluates a command, which must succeed, as one log entry.
    fn run(&mut self, command: &[Bytes]) -> (Reply, Counts) {
        self.context.seed += 1;
        self.context.now_ms += 1;
        let mut evaluation = Evaluation::new(&self.table, self.context);
        evaluation.knows_blocks(std::mem::take(&mut self.blocks));
        let reply = evaluation.run(command).unwrap();
        assert!(!matches!(reply, Reply::Error(_)), "{command:?}: {reply:?}");
        self.blocks = evaluation.take_blocks();
        let outcome = evaluation.finish();
        self.context.last_id = outcome.last_id;
        let writes = outcome.writes.iter();
        let written = writes.map(|(key, value)| key.len() + value.as_ref().map_or(0, Bytes::len));
        let counts = [
            self.table.entries_read.take(),
            self.table.bytes_read.take(),
            written.sum(),
        ];
        rkv_types::apply(&mut self.table.entries, outcome.writes);
        (reply, counts)
    }

    /// Returns the mean counts per request.
    fn measure(&mut self, workload: &Workload) -> Counts {
        // The cost of an access by index depends on the index, so it needs an average too.
        let visits_all = workload.growth == Growth::Linear && !workload.text.contains("{x}");
        let is_bulky = visits_all || workload.copies_keys();
        let count =
            workload
                .max_batch_requests(self.shape)
                .min(if is_bulky { 1 } else { REQUESTS });
        let base = Request {
            shape: self.shape,
            number: 0,
            unique: self.next_unique,
            first_reply: &[],
        };
        self.next_unique += count;
        let first_reply = &match workload
            .first
            .as_ref()
            .map(|it| self.run(&it.expand(&base)))
        {
            Some((Reply::Bulk(bytes), _)) => bytes,
            _ => Bytes::new(),
        };
        let mut run_batch = |patterns: &[Pattern]| {
            let mut totals = Counts::default();
            for (number, unique) in (0..count).zip(base.unique..) {
                for pattern in patterns {
                    let (_, counts) = self.run(&pattern.expand(&Request {
                        number,
                        unique,
                        first_reply,
                        ..base
                    }));
                    totals = std::array::from_fn(|at| totals[at] + counts[at]);
                }
            }
            totals
        };
        run_batch(&workload.before);
        let totals @ [.., written] = run_batch(&workload.request);
        run_batch(&workload.after);
        let must_write =
            workload.specs[0].has_flag("write") && workload.expects_content == Some(true);
        assert!(
            written > 0 || !must_write,
            "{} changes nothing",
            workload.text
        );
        totals.map(|total| total / count)
    }
}

/// Returns each command and metric that grows too fast on keys of this age.
fn excessive_growth(workloads: &[Workload], age: Age) -> BTreeSet<(String, &'static str)> {
    let mut keyspaces = SHAPES.map(|shape| Keyspace::new(workloads, shape, age));
    let mut excessive = BTreeSet::new();
    for workload in workloads {
        let [small, large] = keyspaces.each_mut().map(|it| it.measure(workload));
        println!("{age:?} {}: {small:?} to {large:?}", workload.text);
        for (at, (metric, slack)) in METRICS.into_iter().enumerate() {
            if large[at] > (small[at] as f64 * max_factor(workload.growth)) as usize + slack {
                excessive.insert((
                    workload.specs[0].text.replace('|', " ").to_uppercase(),
                    metric,
                ));
            }
        }
    }
    excessive
}

/// Returns each command and metric of the first table in the section Complexity.
fn documented_exceptions(page: &str) -> BTreeSet<(String, &str)> {
    let section = page.lines().skip_while(|line| *line != "## Complexity");
    let table = section.skip_while(|line| !line.starts_with("|-")).skip(1);
    let mut exceptions = BTreeSet::new();
    for row in table.take_while(|line| line.starts_with('|')) {
        let [_, commands, metrics, reason, _] = Vec::from_iter(row.split('|').map(str::trim))[..]
        else {
            panic!("expected three columns: {row}");
        };
        assert!(!reason.is_empty(), "{commands}: the reason is missing");
        for command in commands.split(", ") {
            exceptions.extend(
                metrics
                    .split(", ")
                    .map(|metric| (command.to_owned(), metric)),
            );
        }
    }
    exceptions
}

#[test]
fn store_access_grows_as_documented() {
    let mut workloads = catalogue::workloads().unwrap();
    workloads.retain(|it| rkv_types::command::of(it.specs[0].name).is_some());
    let excessive = std::thread::scope(|scope| {
        let fresh = scope.spawn(|| excessive_growth(&workloads, Age::Fresh));
        &excessive_growth(&workloads, Age::Churned) | &fresh.join().unwrap()
    });
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../rel/redis/DIFFERENCES.md");
    let page = std::fs::read_to_string(path).unwrap();
    let documented = documented_exceptions(&page);
    assert!(
        excessive == documented,
        "the section Complexity of DIFFERENCES.md lacks {:?}, and needlessly lists {:?}",
        &excessive - &documented,
        &documented - &excessive,
    );
}
