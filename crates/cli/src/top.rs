//! `rkv top`: the cluster on one screen, again each second.
//!
//! One thread asks and one draws, so that keys are heard at once whatever a node does. The node of `--node` tells of the cluster, and each
//! member of its own requests. When that node does not answer, another member is asked for all.

mod figures;
mod page;
mod screen;

use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

use serde_json::json;

use super::api::Node;
use super::failure::{Failure, Kind};
use super::output::Output;
use super::{End, Global};
use rkv_api::documents::{Keyspace, Keyspaces, Status};

use figures::{Figures, Reading};
use page::{Cell, Order};
use screen::{Key, Screen};

/// How often everything is asked.
const EVERY: Duration = Duration::from_secs(1);
/// How long a node may take to tell of the cluster: it waits a second for members itself.
const STATUS_WITHIN: Duration = Duration::from_secs(3);
/// How long a member may take to tell of itself.
const FIGURES_WITHIN: Duration = Duration::from_secs(1);

/// What is shown.
struct Seen {
    status: Status,
    keyspaces: Vec<Keyspace>,
    /// By member.
    figures: BTreeMap<String, Figures>,
    /// What is to be known of the asking itself.
    note: Option<String>,
}

/// Whoever is asked.
struct Asked {
    node: Node,
    /// The HTTP addresses of the members.
    members: BTreeMap<String, String>,
    before: BTreeMap<String, Reading>,
    note: Option<String>,
}

impl Asked {
    fn new(node: Node) -> Asked {
        Asked {
            node,
            members: BTreeMap::new(),
            before: BTreeMap::new(),
            note: None,
        }
    }

    fn look(&mut self) -> Result<Seen, Failure> {
        let status = self.status()?;
        let mut keyspaces = Vec::new();
        if !status.awaits_join {
            let answer = self.node.get_within("/v1/keyspaces", STATUS_WITHIN)?;
            keyspaces = answer.read::<Keyspaces>()?.keyspaces;
        }
        let reachable = status.members.iter().filter(|member| member.reachable);
        let addresses = reachable.filter_map(|it| Some((it.name.clone(), it.http.clone()?)));
        self.members = addresses.collect();
        let now = self.readings();
        let figures = now.iter().filter_map(|(name, reading)| {
            let figures = Figures::between(self.before.get(name)?, reading)?;
            Some((name.clone(), figures))
        });
        let figures = figures.collect();
        self.before = now;
        Ok(Seen {
            status,
            keyspaces,
            figures,
            note: self.note.clone(),
        })
    }

    /// From the node, or from the first member that answers in its place.
    fn status(&mut self) -> Result<Status, Failure> {
        let ask = |node: &Node| -> Result<Status, Failure> {
            node.get_within("/v1/status", STATUS_WITHIN)?.read()
        };
        let failure = match ask(&self.node) {
            Ok(status) => return Ok(status),
            Err(failure) => failure,
        };
        if !matches!(failure.kind, Kind::Unreachable | Kind::Timeout) {
            return Err(failure);
        }
        for (name, address) in &self.members {
            let other = self.node.beside(address);
            if let Ok(status) = ask(&other) {
                self.note = Some(format!(
                    "{} did not answer: {name} is asked",
                    self.node.url()
                ));
                self.node = other;
                return Ok(status);
            }
        }
        Err(failure)
    }

    /// What all members say of themselves; none of those that do not answer.
    fn readings(&self) -> BTreeMap<String, Reading> {
        std::thread::scope(|scope| {
            let asked = self.members.iter().map(|(name, address)| {
                let node = self.node.beside(address);
                let ask = move || node.get_within("/metrics", FIGURES_WITHIN);
                (name, scope.spawn(move || (ask(), Instant::now())))
            });
            let asked: Vec<_> = asked.collect();
            let told = asked.into_iter().filter_map(|(name, thread)| {
                let (answer, at) = thread.join().ok()?;
                Some((name.clone(), Reading::new(&answer.ok()?.0, at)))
            });
            told.collect()
        })
    }
}

/// `rkv top [--once]`.
pub(crate) fn top(global: &Global, once: bool) -> Result<End, Failure> {
    let (mut asked, output) = (Asked::new(global.node()?), global.output());
    // Whoever asks a node that is not there reads that, and sees no empty screen.
    let first = asked.look()?;
    if once || output.is_json() || !screen::is_there() {
        std::thread::sleep(EVERY);
        return print(&asked.look()?, &output);
    }
    // Before another thread begins: it leaves signals to the one that waits for them.
    let mut screen = Screen::open()?;
    let (tell, told) = sync_channel(1);
    std::thread::spawn(move || {
        while tell.send(asked.look()).is_ok() {
            std::thread::sleep(EVERY);
        }
    });
    show(&mut screen, first, &told, &output);
    Ok(End::Done)
}

fn print(seen: &Seen, output: &Output) -> Result<End, Failure> {
    let document =
        json!({"status": seen.status, "keyspaces": seen.keyspaces, "figures": seen.figures});
    output.result(&document.to_string(), || {
        let (width, _) = screen::size();
        let mut text = String::new();
        for line in page::page(seen, Order::default(), width, None) {
            let line: String = line.into_iter().map(|cell| cell.text).collect();
            let _ = writeln!(text, "{}", line.trim_end());
        }
        text
    })?;
    Ok(End::Done)
}

fn painted(line: &[Cell], output: &Output) -> String {
    let cells = line.iter().map(|cell| match cell.colour {
        Some(colour) => output.paint(colour, &cell.text),
        None => cell.text.clone(),
    });
    cells.collect()
}

/// Until somebody ends it.
fn show(
    screen: &mut Screen,
    mut seen: Seen,
    told: &Receiver<Result<Seen, Failure>>,
    output: &Output,
) {
    let (mut order, mut size) = (Order::default(), screen::size());
    loop {
        let (width, height) = size;
        // What stands in the last column would be erased with the rest of its line.
        let width = width.saturating_sub(1);
        let page = page::page(&seen, order, width, Some(height.saturating_sub(1)));
        let mut lines: Vec<String> = page.iter().map(|line| painted(line, output)).collect();
        lines.resize(height.saturating_sub(1), String::new());
        let keys = format!("q: end  s: sort, by {} now  r: reverse", order.name());
        lines.push(keys.chars().take(width).collect());
        screen.draw(&lines);
        match screen.key() {
            Some(Key::Quit) => return,
            Some(Key::Letter('s')) => order = order.next(),
            Some(Key::Letter('r')) => order = order.reversed(),
            Some(Key::Letter(_)) | None => {}
        }
        match told.try_recv() {
            Ok(Ok(news)) => seen = news,
            Ok(Err(failure)) => seen.note = Some(failure.message),
            Err(_) => {}
        }
        let now = screen::size();
        if now != size {
            size = now;
            screen.forget();
        }
    }
}
