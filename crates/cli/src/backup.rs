//! The commands `rkv backup` and `rkv restore`.
//!
//! Both speak HTTP to one node, as all commands do; that reads and writes with its keyspaces' quorums. [`folder`] what lies on disk ·
//! [`taking`] how a backup is written · [`layers`] how it is read · [`omitted`] the data that it lacks.

mod folder;
mod layers;
mod omitted;
mod taking;

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::Args;
use rkv_ring::keyspace::STRONG_NAME;
use serde_json::{Value, json};

use super::api::{ANSWER_WITHIN, Node};
use super::export::{Keys, Progress, Told};
use super::failure::{Failure, Kind};
use super::import::sending::{Sending, Sent};
use super::{End, Global, table, when};
use folder::{Folder, Kept};
use layers::Layers;
use omitted::Omission;
use rkv_api::documents::{Keyspace, KeyspaceRequest, Keyspaces};
use taking::{Pace, Taking};

/// What is done, and how quickly.
#[derive(Debug, Args)]
pub(crate) struct Taken {
    /// Where the backup lies, or is to lie: an empty folder, or one with an earlier backup
    folder: PathBuf,
    /// Only this keyspace, instead of all
    #[arg(long, value_name = "K")]
    keyspace: Option<String>,
    /// At most so many bytes a second, such as 500K or 20M
    #[arg(long, value_name = "BYTES", value_parser = bytes_a_second)]
    rate: Option<u64>,
    /// Only read the folder, and hold every file against its checksum; no node is asked
    #[arg(long, conflicts_with = "rate")]
    check: bool,
}

/// What is restored, and where to.
#[derive(Debug, Args)]
pub(crate) struct Restored {
    /// Where the backup lies
    folder: PathBuf,
    /// Only this keyspace, instead of all
    #[arg(long, value_name = "K")]
    keyspace: Option<String>,
    /// Into a keyspace of this name; it is made if it is not there
    #[arg(long = "as", value_name = "NAME")]
    name: Option<String>,
    /// Into keyspaces that hold keys: those that the backup has too are replaced, the others stay
    #[arg(long)]
    overwrite: bool,
    /// At most so many bytes a second, such as 500K or 20M
    #[arg(long, value_name = "BYTES", value_parser = bytes_a_second)]
    rate: Option<u64>,
}

/// `500K`, `20M`, `1G`, also with `B` or `iB` behind; a bare number is bytes.
fn bytes_a_second(text: &str) -> Result<u64, String> {
    let upper = text.trim().to_ascii_uppercase();
    let digits = upper.trim_end_matches(|c: char| !c.is_ascii_digit());
    let shift = match &upper[digits.len()..] {
        "" | "B" => 0,
        "K" | "KB" | "KIB" => 10,
        "M" | "MB" | "MIB" => 20,
        "G" | "GB" | "GIB" => 30,
        _ => 64,
    };
    let number = digits
        .parse::<u64>()
        .ok()
        .filter(|it| (1..1 << 32).contains(it));
    let rate = number.filter(|_| shift < 64).map(|number| number << shift);
    rate.ok_or_else(|| format!("a rate is written 500K, 20M or 1G, not {text:?}"))
}

/// Holds something back that would be too quick.
struct Rate {
    bytes_a_second: Option<u64>,
    begun: Instant,
    spent: u64,
}

impl Rate {
    fn of(bytes_a_second: Option<u64>) -> Rate {
        let (begun, spent) = (Instant::now(), 0);
        Rate {
            bytes_a_second,
            begun,
            spent,
        }
    }

    fn spend(&mut self, bytes: usize) {
        self.spent += bytes as u64;
        if let Some(rate) = self.bytes_a_second {
            let due = Duration::from_secs_f64(self.spent as f64 / rate as f64);
            let early = due.saturating_sub(self.begun.elapsed());
            // Not for each line.
            if early > Duration::from_millis(10) {
                std::thread::sleep(early);
            }
        }
    }
}

fn now_ms() -> u64 {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_or(0, |now| now.as_millis() as u64)
}

fn no_such(name: &str, among: &str) -> Failure {
    Failure::new(
        Kind::Usage,
        "no_such_keyspace",
        format!("there is no keyspace {name:?} {among}"),
    )
}

/// `rkv backup FOLDER`.
pub(crate) fn backup(global: &Global, asked: &Taken) -> Result<End, Failure> {
    if asked.check {
        return check(global, asked);
    }
    let node = global.node()?;
    let all: Keyspaces = node.ask("/v1/keyspaces")?;
    let omitted = match asked.keyspace {
        Some(_) => Vec::new(),
        None => omitted::find(&all),
    };
    let mut of = Vec::new();
    for keyspace in all.keyspaces {
        let is_wanted = asked
            .keyspace
            .as_ref()
            .is_none_or(|name| *name == keyspace.name);
        if is_wanted && keyspace.rule != omitted::MACHINE_RULE {
            of.push(keyspace);
        }
    }
    if let Some(name) = asked.keyspace.as_ref().filter(|_| of.is_empty()) {
        return Err(no_such(name, "that could be backed up"));
    }
    let mut folder = Folder::to_write(&asked.folder)?;
    if asked.keyspace.is_none() {
        // What was dropped is no part of the backup any more.
        let is_there = |name: &String| of.iter().any(|it| it.name == *name);
        folder.manifest.keyspaces.retain(|name, _| is_there(name));
        folder.manifest.omitted.clone_from(&omitted);
    }
    let (mut rate, mut told, mut text) = (Rate::of(asked.rate), Vec::new(), String::new());
    for keyspace in of {
        let name = keyspace.name.clone();
        let (keys, written, taken_at_ms) = take(global, &node, &mut folder, keyspace, &mut rate)?;
        text.push_str(&format!(
            "{name}: {keys} keys as of {} UTC, {} written\n",
            when::moment(taken_at_ms),
            table::bytes(written)
        ));
        told.push(json!({"name": name, "keys": keys, "taken_at_ms": taken_at_ms, "written_bytes": written}));
    }
    report(global, &asked.folder, (told, text), &omitted)
}

/// Prints the result of a backup, check or restore: the keyspaces as JSON or text, then the
/// omissions.
fn report(
    global: &Global,
    folder: &Path,
    (keyspaces, text): (Vec<Value>, String),
    omitted: &[Omission],
) -> Result<End, Failure> {
    let document =
        json!({"ok": true, "folder": folder, "keyspaces": keyspaces, "omitted": omitted});
    let text = || text + &omitted::describe(omitted);
    global.output().result(&document.to_string(), text)?;
    Ok(End::Done)
}

/// Takes one keyspace. Returns how many keys there are, how much was written, and the time before which all is there.
fn take(
    global: &Global,
    node: &Node,
    folder: &mut Folder,
    keyspace: Keyspace,
    rate: &mut Rate,
) -> Result<(u64, u64, u64), Failure> {
    let name = keyspace.name;
    let text = |value: Value| match value {
        Value::String(text) => text,
        other => other.to_string(),
    };
    let properties = keyspace.properties.into_iter();
    let kept = Kept {
        rule: keyspace.rule,
        properties: properties
            .map(|(name, value)| (name, text(value)))
            .collect(),
        ..Kept::default()
    };
    let begun_ms = now_ms();
    let mut taking = Taking::begin(folder, &name, kept, begun_ms, Pace::default())?;
    if taking.taken_at_ms() != begun_ms {
        let since = when::moment(taking.taken_at_ms());
        global.output().note(&format!(
            "{name}: goes on with the backup that was begun on {since} UTC"
        ));
    }
    let mut progress = Progress::of(global, format!("backed up {name}"));
    let (mut keys, mut bytes) = (Keys::from(node, &name, taking.next()), 0);
    loop {
        match keys.tell()? {
            Told::Record(line) => {
                taking.line(line)?;
                rate.spend(line.len());
                bytes += line.len() as u64;
                progress.at(taking.keys, bytes);
            }
            Told::Again => taking.again()?,
            Told::Next(next) => {
                taking.mark(next)?;
                if next.is_none() {
                    break;
                }
            }
        }
    }
    let (keys, written) = (taking.keys, taking.written);
    Ok((keys, written, taking.end()?))
}

/// The keyspaces of a backup that are asked for.
fn chosen(folder: &Folder, keyspace: Option<&String>) -> Result<Vec<(String, Kept)>, Failure> {
    let all = folder.manifest.keyspaces.iter();
    let of =
        all.filter(|(name, kept)| keyspace.is_none_or(|it| it == *name) && !kept.layers.is_empty());
    let of: Vec<_> = of
        .map(|(name, kept)| (name.clone(), kept.clone()))
        .collect();
    match (of.is_empty(), keyspace) {
        (true, Some(name)) => Err(no_such(name, "in this backup")),
        (true, None) => {
            let text = "the backup was never completed: `rkv backup` goes on with it";
            Err(Failure::new(Kind::Refused, "incomplete", text))
        }
        _ => Ok(of),
    }
}

/// Reads all files of a keyspace before anything relies on them.
fn verify(global: &Global, folder: &Folder, name: &str) -> Result<u64, Failure> {
    let (mut progress, mut read) = (Progress::of(global, format!("checked {name}")), 0);
    folder.verify(name, &mut |bytes| {
        read += bytes;
        progress.at(0, read);
    })?;
    Ok(read)
}

fn check(global: &Global, asked: &Taken) -> Result<End, Failure> {
    let folder = Folder::to_read(&asked.folder)?;
    let (mut text, mut told) = (String::new(), Vec::new());
    for (name, kept) in chosen(&folder, asked.keyspace.as_ref())? {
        let bytes = verify(global, &folder, &name)?;
        let taken_at_ms = kept.taken_at_ms();
        let since = when::moment(taken_at_ms.unwrap_or(0));
        text.push_str(&format!(
            "{name}: {} as of {since} UTC, undamaged\n",
            table::bytes(bytes)
        ));
        told.push(json!({"name": name, "taken_at_ms": taken_at_ms, "bytes": bytes}));
    }
    let omitted = folder.omitted(asked.keyspace.as_ref());
    report(global, &asked.folder, (told, text), omitted)
}

/// `rkv restore FOLDER`.
pub(crate) fn restore(global: &Global, asked: &Restored) -> Result<End, Failure> {
    let node = global.node()?;
    let folder = Folder::to_read(&asked.folder)?;
    let of = chosen(&folder, asked.keyspace.as_ref())?;
    if asked.name.is_some() && of.len() > 1 {
        let names: Vec<&str> = of.iter().map(|(name, _)| name.as_str()).collect();
        let text = format!(
            "the backup has several keyspaces: say which with --keyspace ({})",
            names.join(", ")
        );
        return Err(Failure::usage(text));
    }
    // Verifying a large backup takes a long time.
    node.check_reachable()?;
    for (name, _) in &of {
        verify(global, &folder, name)?;
    }
    let to = |name: &String| asked.name.clone().unwrap_or_else(|| name.clone());
    for (name, kept) in &of {
        prepare(&node, &to(name), kept, asked.overwrite)?;
    }
    for (name, kept) in &of {
        restore_quorum(&node, &to(name), kept)?;
    }
    let (mut rate, mut told, mut text) = (Rate::of(asked.rate), Vec::new(), String::new());
    for (name, kept) in &of {
        let (to, taken_at_ms) = (to(name), kept.taken_at_ms().unwrap_or(0));
        let sent = put_back(global, &node, &folder, kept, &to, &mut rate)?;
        text.push_str(&format!(
            "{to}: {} keys as of {} UTC",
            sent.keys,
            when::moment(taken_at_ms)
        ));
        if sent.ended > 0 {
            text.push_str(&format!("; left out {} whose time had come", sent.ended));
        }
        text.push('\n');
        told.push(
            json!({"name": to, "keys": sent.keys, "ended": sent.ended, "taken_at_ms": taken_at_ms}),
        );
    }
    let omitted = folder.omitted(asked.keyspace.as_ref());
    report(global, &asked.folder, (told, text), omitted)
}

/// Makes a keyspace that is not there; one that holds keys is refused.
fn prepare(node: &Node, name: &str, kept: &Kept, overwrite: bool) -> Result<(), Failure> {
    let all: Keyspaces = node.ask("/v1/keyspaces")?;
    let is_there = all.keyspaces.iter().any(|it| it.name == name);
    // The first request begins `strong`.
    if !is_there && name != STRONG_NAME {
        let mut properties = kept.properties.clone();
        properties.insert("rule".to_owned(), kept.rule.clone());
        let request = KeyspaceRequest {
            name: name.to_owned(),
            properties,
        };
        node.post("/v1/keyspaces/create", &request, ANSWER_WITHIN)?;
        return Ok(());
    }
    if overwrite {
        return Ok(());
    }
    let mut keys = Keys::from(node, name, 0);
    loop {
        match keys.tell()? {
            Told::Next(None) => return Ok(()),
            Told::Next(Some(_)) | Told::Again => {}
            Told::Record(_) => {
                let text = format!(
                    "keyspace {name} holds keys: with --overwrite those that the backup has too are replaced, and the others stay"
                );
                return Err(Failure::new(Kind::Refused, "has_keys", text));
            }
        }
    }
}

/// Applies `quorum=strict` to a keyspace that existed before the restore, as `default` always
/// does. Its applications would otherwise silently lose the guarantee.
fn restore_quorum(node: &Node, name: &str, kept: &Kept) -> Result<(), Failure> {
    let Some(quorum) = kept.properties.get("quorum") else {
        return Ok(());
    };
    let all: Keyspaces = node.ask("/v1/keyspaces")?;
    let is_sloppy = |it: &Keyspace| it.rule != "strong" && !it.properties.contains_key("quorum");
    if all
        .keyspaces
        .iter()
        .any(|it| it.name == name && is_sloppy(it))
    {
        let request = KeyspaceRequest {
            name: name.to_owned(),
            properties: [("quorum".to_owned(), quorum.clone())].into(),
        };
        node.post("/v1/keyspaces/set", &request, ANSWER_WITHIN)?;
    }
    Ok(())
}

fn put_back(
    global: &Global,
    node: &Node,
    folder: &Folder,
    kept: &Kept,
    to: &str,
    rate: &mut Rate,
) -> Result<Sent, Failure> {
    let mut progress = Progress::of(global, format!("restored {to}"));
    let mut layers = Layers::open(folder, &kept.layers, 0)?;
    let mut sending = Sending::to(node, to);
    while layers.place().is_some() {
        layers.take(&mut |line| {
            rate.spend(line.len());
            sending.push(None, line)
        })?;
        progress.at(sending.sent().keys, sending.sent().bytes);
    }
    sending.finish()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Lost without it: a limit of 20M is taken for 20 bytes, and a backup for a week.
    #[test]
    fn rates_are_read_as_they_are_meant() {
        for (text, rate) in [
            ("500k", 512_000),
            ("20M", 20 << 20),
            ("1GiB", 1 << 30),
            ("7", 7),
        ] {
            assert_eq!(bytes_a_second(text), Ok(rate));
        }
        for wrong in ["", "M", "0", "20X", "-1", "1.5M"] {
            assert!(bytes_a_second(wrong).is_err(), "{wrong}");
        }
    }
}
