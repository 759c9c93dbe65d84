//! The command `rkv import --redis`: chooses the databases and their keyspaces, and reports all
//! that does not arrive.
//!
//! - [`keys`]: reads the keys of one database
//! - [`destination`]: sends them to its keyspace

mod destination;
mod keys;

use bytes::Bytes;
use rkv_api::databases::Databases;
use rkv_rdb::Limits;
use rkv_rdb::payload::restore_functions;
use rkv_records::commands::text;
use rkv_ring::databases::REDIS_0_NAME;
use rkv_ring::keyspace::DEFAULT_NAME;
use serde_json::json;

use super::describe;
use super::redis::{Endpoint, Redis};
use super::sender::{ImportTotals, Sender};
use crate::api::{Node, databases, libraries};
use crate::failure::{Failure, Kind};
use crate::output::progress::Progress;
use crate::{Global, Outcome};
use destination::Destination;

/// The databases to import with their keyspaces, and those that are left out.
#[derive(Debug, Default, PartialEq)]
struct Routes {
    imported: Vec<(u64, String)>,
    omitted: Vec<u64>,
    /// Whether the whole server is imported, with its functions.
    is_whole: bool,
}

impl Routes {
    /// `in_url` and `keyspace` are the user's selection. `used` are the source's databases that have
    /// keys. `node` is `None` if the node's version does not list its databases.
    fn choose(
        in_url: Option<u64>,
        keyspace: Option<&str>,
        used: &[u64],
        node: Option<&Databases>,
    ) -> Routes {
        let mut routes = Routes::default();
        let mapped = |number| databases::keyspace_of(node?, number).ok();
        let selected = match (in_url, keyspace, node) {
            (None, None, Some(_)) => {
                routes.is_whole = true;
                // The count of an empty database 0 is reported too.
                let numbers = if used.is_empty() { &[0] } else { used };
                Vec::from_iter(numbers.iter().map(|it| (*it, mapped(*it))))
            }
            (Some(number), None, Some(node))
                if node.standalone || mapped(0) == Some(REDIS_0_NAME) =>
            {
                vec![(number, mapped(number))]
            }
            _ => {
                let others = used.iter().filter(|it| in_url.is_none() && **it != 0);
                routes.omitted.extend(others);
                vec![(in_url.unwrap_or(0), keyspace.or(Some(DEFAULT_NAME)))]
            }
        };
        for (number, keyspace) in selected {
            match keyspace {
                Some(name) => routes.imported.push((number, name.to_owned())),
                None => routes.omitted.push(number),
            }
        }
        routes
    }
}

/// Returns the databases that the reply to `INFO keyspace` lists.
fn used_databases(info: &str) -> Vec<u64> {
    let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
    let lines = info.lines().filter(|line| !line.contains(":keys=0,"));
    lines.filter_map(number).collect()
}

/// Sends a command for a string. The inner error is a rejection, as by a proxy or an ACL.
fn call_if_allowed(source: &mut Redis, words: &[&str]) -> Result<Result<Bytes, Failure>, Failure> {
    match source.call(words) {
        Ok(reply) => Ok(Ok(text(&reply).unwrap_or_default())),
        Err(failure) if failure.kind == Kind::Refused => Ok(Err(failure)),
        Err(failure) => Err(failure),
    }
}

/// One import, after all checks that precede its first write.
struct Import<'a> {
    global: &'a Global,
    node: &'a Node,
    node_databases: Option<Databases>,
    source: Redis,
    routes: Routes,
    libraries: Vec<Bytes>,
    /// The number of libraries that are left out.
    omitted_libraries: usize,
    skip_unsupported: bool,
}

/// `rkv import --redis URL`
pub(super) fn import(
    global: &Global,
    source: &Endpoint,
    keyspace: Option<&str>,
    skip_unsupported: bool,
) -> Result<Outcome, Failure> {
    let node = global.node()?;
    let prepared = Import::prepare(global, &node, source, keyspace, skip_unsupported);
    prepared
        .map_err(Failure::nothing_written)?
        .run(source.address.database.into())
}

impl<'a> Import<'a> {
    fn prepare(
        global: &'a Global,
        node: &'a Node,
        endpoint: &Endpoint,
        keyspace: Option<&str>,
        skip_unsupported: bool,
    ) -> Result<Import<'a>, Failure> {
        node.check_reachable()?;
        let (mut source, output) = (Redis::connect(endpoint)?, global.output());
        let address = &endpoint.address;
        if address.database != 0 {
            source.call(&["SELECT", &address.database.to_string()])?;
        }
        // Fails if the server demands a password.
        source.call(&["SCAN", "0", "COUNT", "1"])?;
        let node_databases = databases::fetch_if_listed(node)?;
        let in_url = address.has_database.then_some(address.database.into());
        let used = match call_if_allowed(&mut source, &["INFO", "keyspace"])? {
            Ok(info) => used_databases(&String::from_utf8_lossy(&info)),
            Err(_) if in_url.is_some() => Vec::new(),
            Err(failure) => {
                output.warn(&format!("only database 0 is imported, because {failure}"));
                Vec::new()
            }
        };
        if let Ok(info) = call_if_allowed(&mut source, &["INFO", "cluster"])?
            && String::from_utf8_lossy(&info).contains("cluster_enabled:1")
        {
            output.warn("the source is in cluster mode: import each master of a Redis Cluster");
        }
        let mut import = Import {
            routes: Routes::choose(in_url, keyspace, &used, node_databases.as_ref()),
            global,
            node,
            node_databases,
            source,
            libraries: Vec::new(),
            omitted_libraries: 0,
            skip_unsupported,
        };
        if in_url.is_none() {
            import.read_libraries()?;
        }
        import.report_omissions(in_url.is_some())?;
        Ok(import)
    }

    /// Reads the source's libraries, and reports those that will not be imported.
    fn read_libraries(&mut self) -> Result<(), Failure> {
        let output = self.global.output();
        let sources = match call_if_allowed(&mut self.source, &["FUNCTION", "DUMP"])? {
            Ok(payload) => {
                restore_functions(&payload, Limits::default()).map_err(|it| it.to_string())
            }
            // Redis has functions from version 7.0 on.
            Err(failure) if failure.message.contains("unknown command") => Ok(Vec::new()),
            Err(failure) => Err(failure.message),
        };
        let sources = sources.unwrap_or_else(|reason| {
            output.warn(&format!("failed to read the function libraries: {reason}"));
            Vec::new()
        });
        for source in sources {
            let obstacle = match &self.node_databases {
                Some(node_databases) if self.routes.is_whole => {
                    libraries::obstacle(self.node, node_databases, &source, true)?
                }
                Some(_) => Some("--keyspace imports only keys".to_owned()),
                None => Some("the node's version has no functions".to_owned()),
            };
            let Some(reason) = obstacle else {
                self.libraries.push(source);
                continue;
            };
            let name = libraries::name_of(&source);
            let text = format!("cannot import function library '{name}': {reason}");
            match self.routes.is_whole {
                true => output.report(&text),
                false => output.warn(&text),
            }
            self.omitted_libraries += 1;
        }
        Ok(())
    }

    /// Fails if something that the user has selected cannot be imported, unless it may be skipped.
    fn report_omissions(&self, is_in_url: bool) -> Result<(), Failure> {
        let (output, omitted) = (self.global.output(), &self.routes.omitted);
        let is_selected = self.routes.is_whole || is_in_url;
        for number in omitted {
            let node_databases = self.node_databases.as_ref().filter(|_| is_selected);
            match node_databases.map(|it| databases::keyspace_of(it, *number)) {
                Some(Err(reason)) => {
                    output.report(&format!("cannot import database {number}: {reason}"))
                }
                _ => output.warn(&format!(
                    "database {number} has keys and is not imported: append /{number} to the URL, \
                     and choose its --keyspace"
                )),
            }
        }
        if !is_selected || self.skip_unsupported || omitted.len() + self.omitted_libraries == 0 {
            return Ok(());
        }
        let text = format!(
            "{} databases and {} function libraries cannot be imported: use --skip-unsupported to \
             import the rest, or name one database in the URL and choose its --keyspace",
            omitted.len(),
            self.omitted_libraries
        );
        let more = json!({"omitted_databases": omitted});
        Err(Failure::with(Kind::Unsupported, "unsupported", text, more))
    }

    /// Writes the libraries and the keys. `selected` is the connection's database.
    fn run(mut self, mut selected: u64) -> Result<Outcome, Failure> {
        let partly = |failure: Failure| failure.partly_written("the import can be repeated");
        libraries::load(self.node, &self.libraries).map_err(partly)?;
        let (mut text, mut results) = (String::new(), Vec::new());
        let (mut total, mut skipped, mut reduced) = (ImportTotals::default(), 0, 0);
        for (number, keyspace) in &self.routes.imported {
            if std::mem::replace(&mut selected, *number) != *number {
                let select = self.source.call(&["SELECT", &number.to_string()]);
                select.map_err(partly)?;
            }
            let value_bytes = self
                .node_databases
                .as_ref()
                .map_or(usize::MAX, |it| it.value_bytes);
            let mut to = Destination {
                sender: Sender::to(self.node, keyspace).within(value_bytes),
                output: self.global.output(),
                database: *number,
                value_bytes,
                skip_unsupported: self.skip_unsupported,
                skipped: 0,
                reduced: 0,
                last_reduced: None,
            };
            let mut progress = Progress::of(self.global, format!("imported into {keyspace}"));
            keys::read(&mut self.source, &mut to, &mut progress).map_err(partly)?;
            let sent = to.sender.finish().map_err(partly)?;
            (total.keys, total.expired) = (total.keys + sent.keys, total.expired + sent.expired);
            total.evicted += sent.evicted;
            (skipped, reduced) = (skipped + to.skipped, reduced + to.reduced);
            text += &describe(keyspace, sent);
            results.push(json!({"database": number, "keyspace": keyspace, "keys": sent.keys}));
        }
        for (verb, count, noun) in [
            (
                "imported",
                self.libraries.len() as u64,
                "function libraries",
            ),
            ("skipped", skipped, "keys of unsupported types"),
            ("imported", reduced, "keys incompletely"),
        ] {
            text.extend((count > 0).then(|| format!("{verb} {count} {noun}\n")));
        }
        let document = json!({
            "ok": true, "keyspace": self.routes.imported.first().map(|it| &it.1),
            "keys": total.keys, "ended": total.expired, "skipped": skipped, "incomplete": reduced,
            "evicted": total.evicted, "databases": results,
            "omitted_databases": self.routes.omitted,
            "libraries": self.libraries.len(), "omitted_libraries": self.omitted_libraries,
        });
        self.global
            .output()
            .result(&document.to_string(), || text)?;
        Ok(Outcome::Done)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_go_to_the_keyspaces_that_select_selects() {
        let node = |standalone, names: &[&str]| Databases {
            keyspaces: names.iter().map(|it| (*it).to_owned()).collect(),
            follows_cluster: false,
            standalone,
            upgraded: true,
            functions: true,
            key_bytes: 1,
            value_bytes: 1,
        };
        let (standalone, cluster) = (node(true, &["a", "b", "c"]), node(false, &["default", "s"]));
        let new = node(false, &["redis-0", "strong", "default"]);
        let info =
            "# Keyspace\r\ndb0:keys=1,expires=0\r\ndb1:keys=0,expires=0\r\ndb2:keys=5,e=0\r\n";
        let used = used_databases(info);
        for (in_url, keyspace, node, expected) in [
            (None, None, Some(&standalone), r#"[(0, "a"), (2, "c")] []"#),
            (None, None, Some(&cluster), r#"[(0, "default")] [2]"#),
            (None, None, None, r#"[(0, "default")] [2]"#),
            (None, Some("k"), Some(&standalone), r#"[(0, "k")] [2]"#),
            (Some(2), None, Some(&standalone), r#"[(2, "c")] []"#),
            (Some(3), None, Some(&standalone), "[] [3]"),
            (Some(1), None, Some(&cluster), r#"[(1, "default")] []"#),
            (Some(0), None, Some(&new), r#"[(0, "redis-0")] []"#),
            (Some(2), Some("k"), None, r#"[(2, "k")] []"#),
        ] {
            let routes = Routes::choose(in_url, keyspace, &used, node);
            assert_eq!(
                format!("{:?} {:?}", routes.imported, routes.omitted),
                expected
            );
        }
    }
}
