//! The command `rkv top`: a full-screen view of the cluster, refreshed every second.
//!
//! One thread polls and another draws, so that a slow node never delays key presses. Cluster state
//! comes from the node given by `--node`, and request metrics from each member. If that node stops
//! responding, the poller switches to another member.

mod metrics;
mod page;
mod screen;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use serde_json::json;

use crate::api::Node;
use crate::failure::{Failure, Kind};
use crate::output::Output;
use crate::{Global, Outcome};
use rkv_api::documents::{Keyspace, Keyspaces, Status};

use metrics::{MemberStats, Scrape};
use page::{Cell, Order};
use screen::{Key, Screen};

/// Interval between polls.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Timeout for cluster-wide requests. The node itself waits up to a second for other members.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout for a member's `/metrics`.
const METRICS_TIMEOUT: Duration = Duration::from_secs(1);

/// The result of one poll.
struct Snapshot {
    status: Status,
    keyspaces: Vec<Keyspace>,
    /// Keyed by member name.
    stats: BTreeMap<String, MemberStats>,
    /// A message about the polling itself, such as an error or a switch to another member.
    notice: Option<String>,
}

/// Polls the cluster, and keeps the previous metrics to compute rates.
struct Poller {
    node: Node,
    /// The HTTP addresses of the members.
    members: BTreeMap<String, String>,
    before: BTreeMap<String, Scrape>,
    notice: Option<String>,
}

impl Poller {
    fn new(node: Node) -> Poller {
        Poller {
            node,
            members: BTreeMap::new(),
            before: BTreeMap::new(),
            notice: None,
        }
    }

    fn poll(&mut self) -> Result<Snapshot, Failure> {
        let status = self.status()?;
        let mut keyspaces = Vec::new();
        if !status.awaits_join {
            let response = self.node.get_within("/v1/keyspaces", STATUS_TIMEOUT)?;
            keyspaces = response.read::<Keyspaces>()?.keyspaces;
        }
        let reachable = status.members.iter().filter(|member| member.reachable);
        let addresses = reachable.filter_map(|it| Some((it.name.clone(), it.http.clone()?)));
        self.members = addresses.collect();
        let now = self.scrape_members();
        let stats = now.iter().filter_map(|(name, scrape)| {
            let stats = MemberStats::between(self.before.get(name)?, scrape)?;
            Some((name.clone(), stats))
        });
        let stats = stats.collect();
        self.before = now;
        Ok(Snapshot {
            status,
            keyspaces,
            stats,
            notice: self.notice.clone(),
        })
    }

    /// Fetches the status from the current node, or else from the first member that responds.
    fn status(&mut self) -> Result<Status, Failure> {
        let fetch = |node: &Node| -> Result<Status, Failure> {
            node.get_within("/v1/status", STATUS_TIMEOUT)?.read()
        };
        let failure = match fetch(&self.node) {
            Ok(status) => return Ok(status),
            Err(failure) => failure,
        };
        if !matches!(failure.kind, Kind::Unreachable | Kind::Timeout) {
            return Err(failure);
        }
        for (name, address) in &self.members {
            let other = self.node.with_address(address);
            if let Ok(status) = fetch(&other) {
                self.notice = Some(format!(
                    "{} did not respond: switched to {name}",
                    self.node.url()
                ));
                self.node = other;
                return Ok(status);
            }
        }
        Err(failure)
    }

    /// Fetches the metrics of all members concurrently, omitting those that do not respond.
    fn scrape_members(&self) -> BTreeMap<String, Scrape> {
        std::thread::scope(|scope| {
            let requests = self.members.iter().map(|(name, address)| {
                let node = self.node.with_address(address);
                let fetch = move || node.get_within("/metrics", METRICS_TIMEOUT);
                (name, scope.spawn(move || (fetch(), Instant::now())))
            });
            let requests: Vec<_> = requests.collect();
            let results = requests.into_iter().filter_map(|(name, thread)| {
                let (response, at) = thread.join().ok()?;
                Some((name.clone(), Scrape::new(&response.ok()?.0, at)))
            });
            results.collect()
        })
    }
}

/// `rkv top [--once]`.
pub(crate) fn top(global: &Global, once: bool) -> Result<Outcome, Failure> {
    let (mut poller, output) = (Poller::new(global.node()?), global.output());
    // Poll before taking over the terminal, so that an unreachable node yields a plain error.
    let first = poller.poll()?;
    if once || output.is_json() || !screen::is_available() {
        std::thread::sleep(POLL_INTERVAL);
        return print(&poller.poll()?, &output);
    }
    // Must precede the polling thread, which has to inherit the signal mask.
    let mut screen = Screen::open()?;
    let (sender, results) = sync_channel(1);
    std::thread::spawn(move || {
        while sender.send(poller.poll()).is_ok() {
            std::thread::sleep(POLL_INTERVAL);
        }
    });
    show(&mut screen, first, &results, &output);
    Ok(Outcome::Done)
}

fn print(snapshot: &Snapshot, output: &Output) -> Result<Outcome, Failure> {
    let document = json!({"status": snapshot.status, "keyspaces": snapshot.keyspaces, "figures": snapshot.stats});
    output.result(&document.to_string(), || {
        let (width, _) = screen::size();
        let mut text = String::new();
        for line in page::page(snapshot, Order::default(), width, None) {
            let line: String = line.into_iter().map(|cell| cell.text).collect();
            let _ = writeln!(text, "{}", line.trim_end());
        }
        text
    })?;
    Ok(Outcome::Done)
}

fn painted(line: &[Cell], output: &Output) -> String {
    let cells = line.iter().map(|cell| match cell.colour {
        Some(colour) => output.paint(colour, &cell.text),
        None => cell.text.clone(),
    });
    cells.collect()
}

/// Runs the display loop until the user quits.
fn show(
    screen: &mut Screen,
    mut snapshot: Snapshot,
    results: &Receiver<Result<Snapshot, Failure>>,
    output: &Output,
) {
    let (mut order, mut size) = (Order::default(), screen::size());
    loop {
        let (width, height) = size;
        // A character in the last column would be removed by the erase-to-end-of-line sequence.
        let width = width.saturating_sub(1);
        let page = page::page(&snapshot, order, width, Some(height.saturating_sub(1)));
        let mut lines: Vec<String> = page.iter().map(|line| painted(line, output)).collect();
        lines.resize(height.saturating_sub(1), String::new());
        let keys = format!("q: quit  s: sort (by {})  r: reverse", order.name());
        lines.push(keys.chars().take(width).collect());
        screen.draw(&lines);
        match screen.key() {
            Some(Key::Quit) => return,
            Some(Key::Letter('s')) => order = order.next(),
            Some(Key::Letter('r')) => order = order.reversed(),
            Some(Key::Letter(_)) | None => {}
        }
        match results.try_recv() {
            Ok(Ok(update)) => snapshot = update,
            Ok(Err(failure)) => snapshot.notice = Some(failure.message),
            Err(_) => {}
        }
        let now = screen::size();
        if now != size {
            size = now;
            screen.forget();
        }
    }
}
