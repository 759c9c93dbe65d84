//! Merges the configuration layers: defaults, file, environment and command line, in increasing
//! precedence.
//!
//! All errors are reported together, so that a file can be corrected in one pass.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use rkv_ring::keyspace::{DEFAULT_NAME, STANDALONE_DATABASES};
use rkv_server::data_dir::identity;
use toml::{Table, Value};

use super::keys::{self, KEYS, Kind};
use super::{Config, coerce, redis_conf, text, url};

/// The default of `limits.request_ms` in standalone mode.
const STANDALONE_REQUEST_MS: u64 = 60_000;
/// The default of `limits.value_bytes` in standalone mode.
const STANDALONE_VALUE_BYTES: u32 = 64 << 20;
/// The smallest memory budget for that default. A write takes about nine times its size.
const LARGE_VALUES_BUDGET_BYTES: u64 = 768 << 20;

/// The inputs of the layers above the defaults.
#[derive(Debug, Clone, Default)]
pub struct Sources {
    /// The configuration file, if any.
    pub file: Option<PathBuf>,
    /// The environment variables. Unrelated ones are ignored.
    pub environment: Vec<(String, String)>,
    /// The `KEY=VALUE` arguments of `--set`, in order.
    pub sets: Vec<String>,
}

impl Sources {
    /// Creates sources that use the environment of this process.
    pub fn here(file: Option<PathBuf>, sets: Vec<String>) -> Sources {
        let text = |it: std::ffi::OsString| it.to_string_lossy().into_owned();
        Sources {
            file,
            environment: std::env::vars_os()
                .map(|(name, value)| (text(name), text(value)))
                .collect(),
            sets,
        }
    }
}

/// The layer that a value came from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// This file.
    File(PathBuf),
    /// This environment variable.
    Environment(String),
    /// The command line.
    Set,
    /// The identity stored in this data directory.
    Folder(PathBuf),
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Origin::Default => f.write_str("default"),
            Origin::File(path) => path.display().fmt(f),
            Origin::Environment(name) => f.write_str(name),
            Origin::Set => f.write_str("--set"),
            Origin::Folder(path) => write!(f, "node.data_dir {}", path.display()),
        }
    }
}

/// A configuration with the origin of each value.
#[derive(Debug, Clone)]
pub struct Loaded {
    /// The effective configuration.
    pub config: Config,
    /// Warnings about values that were accepted.
    pub notes: Vec<String>,
    /// Keys that have their default are absent.
    origins: BTreeMap<&'static str, Origin>,
}

impl Loaded {
    /// Returns the origin of the value of `key`.
    pub fn origin(&self, key: &str) -> Origin {
        self.origins.get(key).cloned().unwrap_or(Origin::Default)
    }
}

/// All errors found in a configuration, one message each.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.join("\n"))]
pub struct ConfigError(pub Vec<String>);

/// Accumulates values by key. A later layer overwrites an earlier one.
#[derive(Default)]
struct Layers {
    values: BTreeMap<&'static str, (Option<Value>, Origin)>,
    errors: Vec<String>,
    notes: Vec<String>,
    /// The user's home directory.
    home: Option<PathBuf>,
    /// Whether a program has supplied the sources, rather than the command line.
    is_embedded: bool,
}

pub(crate) fn load(sources: &Sources) -> Result<Loaded, ConfigError> {
    read(sources, false).finish()
}

pub(crate) fn load_embedded(
    sources: &Sources,
    values: &[(String, String)],
) -> Result<Loaded, ConfigError> {
    let mut layers = read(sources, true);
    for (name, text) in values {
        match keys::find(name).map(|key| (key, key.parse(text))) {
            Some((key, Ok(value))) => layers.insert(key.name, value, Origin::Set),
            Some((_, Err(problem))) => layers.errors.push(problem),
            None => layers.errors.push(unknown(name)),
        }
    }
    for key in ["listen.redis", "listen.http"] {
        let off = (Some(Value::String(String::new())), Origin::Default);
        layers.values.entry(key).or_insert(off);
    }
    layers.finish()
}

/// Loads only the keys with these `names`, and reads no secret's file. Ignores errors in other
/// keys, unless they leave nothing of the file.
pub(crate) fn load_keys(sources: &Sources, names: &[&str]) -> Result<Config, ConfigError> {
    let mut layers = read(sources, false);
    let mut origins = layers.values.values().map(|(_, origin)| origin);
    if sources.file.is_none() || origins.any(|origin| matches!(origin, Origin::File(_))) {
        let is_relevant = |error: &String| names.iter().any(|name| error.contains(name));
        layers.errors.retain(is_relevant);
    }
    layers.values.retain(|key, _| names.contains(key));
    match layers.errors.is_empty() {
        true => layers.merge().map_err(|error| ConfigError(vec![error])),
        false => Err(ConfigError(layers.errors)),
    }
}

fn read(sources: &Sources, is_embedded: bool) -> Layers {
    let mut variables = sources.environment.iter();
    let home = variables.find(|(name, value)| name == "HOME" && !value.is_empty());
    let mut layers = Layers {
        home: home.map(|(_, path)| path.into()),
        is_embedded,
        ..Layers::default()
    };
    if let Some(path) = &sources.file {
        layers.file(path);
    }
    let mut environment: Vec<_> = sources.environment.iter().collect();
    environment.sort();
    for (name, text) in environment {
        layers.variable(name, text);
    }
    for set in &sources.sets {
        layers.set(set);
    }
    layers
}

impl Layers {
    fn file(&mut self, path: &Path) {
        let file_name = path.display();
        let text = match text::read(path) {
            Ok(text) => text,
            Err(error) => {
                let flag = if self.is_embedded { "" } else { "--config " };
                return self
                    .errors
                    .push(format!("cannot read {flag}{file_name}: {error}"));
            }
        };
        match text.parse::<Table>() {
            Ok(table) => self.table("", table, path),
            Err(_) if redis_conf::is_redis_conf(&text) => self.errors.push(format!(
                "{file_name} is a configuration file of Redis, not TOML: convert it with \
                 `rkv config from-redis {file_name} > rkv.toml`"
            )),
            Err(error) => self
                .errors
                .push(format!("{file_name}: {}", syntax_error(&text, &error))),
        }
    }

    fn table(&mut self, prefix: &str, table: Table, path: &Path) {
        for (name, value) in table {
            let name = if prefix.is_empty() {
                name
            } else {
                format!("{prefix}.{name}")
            };
            let key = keys::find(&name);
            match (key, value) {
                (Some(key), value) => match key.check(value) {
                    Ok(value) => self.insert(key.name, Some(value), Origin::File(path.to_owned())),
                    Err(error) => self.errors.push(format!("{}: {error}", path.display())),
                },
                (None, Value::Table(inner)) if is_section(&name) => self.table(&name, inner, path),
                (None, Value::Table(inner)) if prefix.is_empty() && !inner.is_empty() => {
                    self.table(&name, inner, path);
                }
                (None, _) => self
                    .errors
                    .push(format!("{}: {}", path.display(), unknown(&name))),
            }
        }
    }

    /// Applies an environment variable: `RKV_LISTEN__REDIS` sets `listen.redis`. Names without a
    /// double underscore are ignored.
    fn variable(&mut self, name: &str, text: &str) {
        let Some(path) = name.strip_prefix("RKV_").filter(|path| path.contains("__")) else {
            return;
        };
        let dotted = path.replace("__", ".").to_lowercase();
        let Some(key) = keys::find(&dotted) else {
            return self.errors.push(format!("{name}: {}", unknown(&dotted)));
        };
        match key.parse(text) {
            Ok(value) => self.insert(key.name, value, Origin::Environment(name.to_owned())),
            Err(problem) => self.errors.push(format!("{name}: {problem}")),
        }
    }

    fn set(&mut self, set: &str) {
        let Some((name, text)) = set.split_once('=') else {
            return self
                .errors
                .push(format!("--set {set:?}: must be KEY=VALUE"));
        };
        let Some(key) = keys::find(name) else {
            return self.errors.push(format!("--set: {}", unknown(name)));
        };
        if key.kind.is_secret() {
            return self.errors.push(format!(
                "--set {name}: a secret on the command line is visible to every local user: put it in \
                 a file and pass `--set {name}_file=PATH`, or set {} in the environment",
                variable_of(name)
            ));
        }
        match key.parse(text) {
            Ok(value) => self.insert(key.name, value, Origin::Set),
            Err(problem) => self.errors.push(format!("--set: {problem}")),
        }
    }

    /// Stores a value. A secret and its `_file` key are alternatives: the later layer wins, and
    /// setting both in one layer is an error.
    fn insert(&mut self, key: &'static str, value: Option<Value>, origin: Origin) {
        if let Some(other) = alternative_key(key) {
            match self.values.get(other) {
                Some((Some(_), earlier)) if same_layer(earlier, &origin) && value.is_some() => {
                    return self
                        .errors
                        .push(format!("{key} and {other} are both set: keep one of them"));
                }
                _ => drop(self.values.remove(other)),
            }
        }
        let is_path = keys::find(key).is_some_and(|key| key.kind == Kind::Path);
        let value = match value {
            Some(Value::String(path)) if is_path => {
                self.reject_url(key, Path::new(&path));
                Some(Value::String(self.expand_home(key, path)))
            }
            value => value,
        };
        self.values.insert(key, (value, origin));
    }

    /// Reports a URL as an error, or as a note if an earlier version has created it as a path.
    fn reject_url(&mut self, key: &str, path: &Path) {
        match url::reject(path) {
            Ok(()) => {}
            Err(_) if path.exists() => self.notes.push(format!(
                "{key} looks like a URL, but exists in the working directory and is used as a \
                 local path"
            )),
            Err(problem) => self.errors.push(format!("{key} {problem}")),
        }
    }

    /// Expands a leading `~` or `$HOME`. If the literal path exists, because an earlier version
    /// created it, it is used unchanged.
    fn expand_home(&mut self, key: &str, path: String) -> String {
        let Some(below) = coerce::below_home(&path) else {
            return path;
        };
        if Path::new(&path).exists() {
            let remark = format!(
                "{key} = {path} exists literally in the working directory, so it is not expanded"
            );
            self.notes.push(remark);
            return path;
        }
        match &self.home {
            Some(home) => home.join(below).to_string_lossy().into_owned(),
            None => {
                self.errors.push(format!(
                    "{key} = {path}: HOME is not set, so specify the full path"
                ));
                path
            }
        }
    }

    /// Applies the defaults of standalone mode: sixteen databases, and higher limits.
    fn apply_redis_mode(&mut self, config: &mut Config) {
        if !config.redis.is_standalone() {
            return;
        }
        if !self.values.contains_key("limits.request_ms") {
            config.limits.request_ms = STANDALONE_REQUEST_MS;
        }
        if !self.values.contains_key("limits.value_bytes")
            && config.memory_budget_bytes() >= LARGE_VALUES_BUDGET_BYTES
        {
            config.limits.value_bytes = STANDALONE_VALUE_BYTES;
        }
        let redis = &mut config.redis;
        match self.values.get("redis.databases") {
            None => redis.databases = Some(STANDALONE_DATABASES.map(str::to_owned).into()),
            Some((_, origin))
                if redis
                    .databases
                    .iter()
                    .flatten()
                    .any(|it| it == DEFAULT_NAME) =>
            {
                self.notes.push(format!(
                    "redis.databases ({origin}) lists the keyspace `default`, which rejects many \
                     Redis commands: remove redis.databases to get the sixteen Raft keyspaces of \
                     redis.mode = standalone"
                ));
            }
            Some(_) => {}
        }
    }

    /// Returns the defaults, overridden by the values of the layers.
    fn merge(&self) -> Result<Config, String> {
        let mut all = Table::new();
        for (key, (value, _)) in &self.values {
            let (section, name) = key.split_once('.').expect("every key has a section");
            let section = all
                .entry(section)
                .or_insert_with(|| Value::Table(Table::new()));
            if let (Value::Table(section), Some(value)) = (section, value.clone()) {
                section.insert(name.to_owned(), value);
            }
        }
        let config = Value::Table(all).try_into::<Config>();
        config.map_err(|error| error.to_string())
    }

    fn finish(mut self) -> Result<Loaded, ConfigError> {
        let mut config = match self.merge() {
            Ok(config) => config,
            Err(error) => {
                self.errors.push(error);
                return Err(ConfigError(self.errors));
            }
        };
        if config.listen.redis == keys::OFF {
            config.listen.redis.clear();
        }
        self.apply_redis_mode(&mut config);
        config.read_secret_files(&mut self.errors, &mut self.notes);
        if self.errors.is_empty() {
            self.errors = config.contradictions();
        }
        if !self.errors.is_empty() {
            return Err(ConfigError(self.errors));
        }
        let values = self.values.into_iter();
        let mut origins: BTreeMap<_, _> = values.map(|(key, (_, origin))| (key, origin)).collect();
        // Unless a name is configured, keep the stored one: a recreated container has a new host
        // name.
        let dir = &config.node.data_dir;
        if !origins.contains_key("node.name")
            && let Some(name) = identity::name_in(dir)
        {
            origins.insert("node.name", Origin::Folder(dir.clone()));
            config.node.name = name.to_string();
        }
        Ok(Loaded {
            config,
            notes: self.notes,
            origins,
        })
    }
}

/// Describes a syntax error by its position. The parser's own text quotes the line, which may hold
/// a secret.
fn syntax_error(text: &str, error: &toml::de::Error) -> String {
    // Messages about numbers quote the value.
    let message = match error.message() {
        message if message.contains(|c: char| c.is_ascii_digit()) => "invalid value",
        message => message.trim_end(),
    };
    let Some(before) = error.span().and_then(|span| text.get(..span.start)) else {
        return format!("TOML syntax error: {message}");
    };
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|c| *c != '\n').count() + 1;
    format!("TOML syntax error at line {line}, column {column}: {message}")
}

/// Returns the `_file` key of a secret, or the reverse.
fn alternative_key(key: &'static str) -> Option<&'static str> {
    let other = match key.strip_suffix("_file") {
        Some(secret) => secret.to_owned(),
        None => format!("{key}_file"),
    };
    keys::find(&other).map(|key| key.name)
}

fn same_layer(one: &Origin, other: &Origin) -> bool {
    std::mem::discriminant(one) == std::mem::discriminant(other)
}

fn is_section(name: &str) -> bool {
    KEYS.iter()
        .any(|key| key.name.split('.').next() == Some(name))
}

fn unknown(name: &str) -> String {
    let advice = match keys::suggestion(name) {
        _ if is_section(name) => format!("it is a section: [{name}]"),
        Some(near) => format!("did you mean `{near}`?"),
        None => "`rkv config show` lists all keys".to_owned(),
    };
    format!("unknown key `{name}`: {advice}")
}

fn variable_of(key: &str) -> String {
    format!("RKV_{}", key.replace('.', "__").to_uppercase())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;

    fn file(text: &str) -> tempfile::NamedTempFile {
        let mut file = tempfile::NamedTempFile::new().unwrap();
        file.write_all(text.as_bytes()).unwrap();
        file
    }

    fn sources(
        file: Option<&tempfile::NamedTempFile>,
        environment: &[(&str, &str)],
        sets: &[&str],
    ) -> Sources {
        Sources {
            file: file.map(|file| file.path().to_owned()),
            environment: environment
                .iter()
                .map(|(name, value)| ((*name).into(), (*value).into()))
                .collect(),
            sets: sets.iter().map(|set| (*set).into()).collect(),
        }
    }

    fn load_error(sources: &Sources) -> String {
        load(sources).unwrap_err().to_string()
    }

    #[test]
    fn later_layers_take_precedence() {
        let file = file("[listen]\nredis = 'file:1'\npeer = 'file:2'\nhttp = 'file:3'\n");
        let environment = [
            ("RKV_LISTEN__PEER", "env:2"),
            ("RKV_LISTEN__HTTP", "env:3"),
            ("RKV_NODE", "http://x"),
        ];
        let loaded = load(&sources(Some(&file), &environment, &["listen.http=set:3"])).unwrap();
        let listen = &loaded.config.listen;
        assert_eq!(
            [&listen.redis, &listen.peer, &listen.http],
            ["file:1", "env:2", "set:3"]
        );
        assert_eq!(loaded.config.ring, Config::default().ring);
        assert_eq!(
            loaded.origin("listen.redis"),
            Origin::File(file.path().to_owned())
        );
        assert_eq!(
            loaded.origin("listen.peer"),
            Origin::Environment("RKV_LISTEN__PEER".into())
        );
        assert_eq!(loaded.origin("listen.http"), Origin::Set);
        assert_eq!(loaded.origin("ring.partitions"), Origin::Default);
    }

    #[test]
    fn unknown_keys_are_errors_with_a_suggestion_in_every_layer() {
        let in_file = file("[ring]\npartition = 16\n");
        let message = load_error(&sources(
            Some(&in_file),
            &[("RKV_LISTEN__REDSI", "x")],
            &["ringg.replicas=3"],
        ));
        for expected in [
            "`ring.partition`: did you mean `ring.partitions`",
            "`listen.redis`?",
            "`ring.replicas`?",
        ] {
            assert!(message.contains(expected), "{message}");
        }
        let section = file("[rings]\nreplicas = 16\n");
        assert!(
            load_error(&sources(Some(&section), &[], &[])).contains("did you mean `ring.replicas`")
        );
        assert!(load_error(&sources(None, &[], &["ring=3"])).contains("section"));
    }

    #[test]
    fn secrets_are_rejected_on_the_command_line() {
        for key in [
            "cluster.secret",
            "cluster.client_secret",
            "redis.password",
            "redis.users",
            "http.token",
        ] {
            let message = load_error(&sources(None, &[], &[&format!("{key}=hunter2")]));
            assert!(message.contains(&format!("{key}_file")), "{message}");
            assert!(!message.contains("hunter2"), "{message}");
        }
    }

    #[test]
    fn errors_in_the_configuration_file_do_not_quote_secrets() {
        for (line, secret) in [
            ("password = hunter2", "hunter2"),
            ("password = \"hunter2", "hunter2"),
            ("password: \"hunter2\"", "hunter2"),
            ("password = \"hunter2\\q\"", "hunter2"),
            ("password = “hunter2”", "hunter2"),
            ("password = 'hunter2' x", "hunter2"),
            ("password = 77777777777777777777777", "7777777"),
            ("password = 7777777e7777777", "7777777"),
            ("users = { ann = 'hunter2', ann = 'hunter2' }", "hunter2"),
        ] {
            let config = file(&format!("[redis]\r\n{line}\r\n"));
            let error = load_error(&sources(Some(&config), &[], &[]));
            assert!(!error.contains(secret), "{error}");
            assert!(error.contains("line 2, column "), "{error}");
        }
    }

    #[test]
    fn errors_in_acl_rules_do_not_quote_passwords() {
        for rules in [
            "on (~cache:* +get >hunter2",
            "on (~cache:* >hunter2)",
            "on >hunter2 ~cache:* +nosuch",
            "on >hunter2 +nosuch",
        ] {
            let users = file(&format!("user ann {rules}\n"));
            let set = format!("redis.users_file={}", users.path().display());
            let config = file(&format!("[redis.users]\nann = {{ rules = '{rules}' }}\n"));
            for sources in [
                sources(None, &[], &[&set]),
                sources(Some(&config), &[], &[]),
            ] {
                let error = load_error(&sources);
                assert!(!error.contains("hunter2"), "{error}");
                assert!(error.contains("ann has a rule"), "{error}");
            }
        }
    }

    #[test]
    fn secret_and_secret_file_override_each_other_by_layer() {
        let secret = file("hunter2\n");
        let path = secret.path().display();
        let old = file("[cluster]\nsecret = 'old'\n");
        let loaded = load(&sources(
            Some(&old),
            &[],
            &[&format!("cluster.secret_file={path}")],
        ))
        .unwrap();
        assert_eq!(loaded.config.cluster.secret, Some("hunter2".into()));
        let by_file = file(&format!("[cluster]\nsecret_file = '{path}'\n"));
        let loaded = load(&sources(
            Some(&by_file),
            &[("RKV_CLUSTER__SECRET", "new")],
            &[],
        ))
        .unwrap();
        assert_eq!(loaded.config.cluster.secret, Some("new".into()));
        let both = file(&format!("[http]\ntoken_file = '{path}'\ntoken = 'x'\n"));
        assert!(load_error(&sources(Some(&both), &[], &[])).contains("keep one of them"));
        assert!(
            load_error(&sources(None, &[], &["http.token_file=/nowhere"]))
                .contains("http.token_file")
        );
    }

    #[test]
    fn unsatisfiable_quorums_are_rejected() {
        for (sets, key) in [
            (&["default.w=4"][..], "default.w"),
            (&["default.n=2", "default.r=3"], "default.r"),
            (&["default.n=4"], "default.n"),
            (&["cluster.expect=3"], "cluster.expect"),
            (&["ring.replicas=2", "default.w=3"], "default.w"),
        ] {
            assert!(
                load_error(&sources(None, &[], sets)).contains(key),
                "{sets:?}"
            );
        }
        assert!(
            load(&sources(
                None,
                &[],
                &["default.n=3", "default.w=3", "default.r=1"]
            ))
            .is_ok()
        );
    }

    fn workspace(file: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR"))
            .join("../../config")
            .join(file)
    }

    #[test]
    fn standalone_mode_has_sixteen_databases_unless_they_are_listed() {
        let loaded = |sets: &[&str]| {
            let sets = sets.iter().map(|set| set.to_string()).collect();
            let sources = Sources {
                sets,
                ..Sources::default()
            };
            load(&sources).unwrap()
        };
        let plain = loaded(&["redis.mode=Standalone"]);
        assert_eq!(plain.config.redis.databases.unwrap(), STANDALONE_DATABASES);
        assert!(plain.notes.is_empty());
        let listed = loaded(&["redis.mode=standalone", "redis.databases=default,strong"]);
        assert_eq!(
            listed.config.redis.databases.unwrap(),
            ["default", "strong"]
        );
        assert!(listed.notes[0].contains("remove redis.databases"));

        let limits = |set| {
            let sets = [
                "redis.mode=standalone",
                "limits.memory_budget_bytes=1GiB",
                set,
            ];
            let limits = loaded(&sets).config.limits;
            (limits.value_bytes >> 20, limits.request_ms)
        };
        assert_eq!(limits("limits.request_ms=5000"), (64, 5_000));
        assert_eq!(limits("limits.value_bytes=8MiB"), (8, 60_000));
        assert_eq!(limits("limits.memory_budget_bytes=512MiB"), (8, 60_000));
        assert_eq!(limits("redis.mode=cluster"), (8, 5_000));
    }

    #[test]
    fn default_toml_lists_every_key_with_its_default() {
        let text = std::fs::read_to_string(workspace("default.toml")).unwrap();
        let loaded = load(&Sources {
            file: Some(workspace("default.toml")),
            ..Sources::default()
        })
        .unwrap();
        let set: Table = text.parse().unwrap();
        for key in KEYS {
            let (section, name) = key.name.split_once('.').unwrap();
            let lines = text
                .split(&format!("\n[{section}]\n"))
                .nth(1)
                .expect(section);
            let lines = lines.split("\n[").next().unwrap();
            let active = set.get(section).is_some_and(|it| it.get(name).is_some());
            let wanted = if active {
                format!("\n{name} = ")
            } else {
                format!("\n# {name} = ")
            };
            assert!(
                format!("\n{lines}").contains(&wanted),
                "{} is not in config/default.toml",
                key.name
            );
        }
        // `node.name` defaults to the host name, which is why the file leaves it commented out.
        assert_eq!(loaded.config, Config::default());
    }

    #[test]
    fn reference_says_what_changing_each_key_does() {
        let text = std::fs::read_to_string(workspace("README.md")).unwrap();
        let (_, section) = text.split_once("\n## Change a setting\n").unwrap();
        let section = section.split("\n## ").next().unwrap();
        let cells = section.lines().filter_map(|line| line.split('|').nth(1));
        let listed: Vec<&str> = cells.flat_map(|cell| cell.split('`')).collect();
        for key in KEYS {
            let is_key = |name: &&&str| match name.strip_suffix('*') {
                Some(prefix) => key.name.starts_with(prefix),
                None => **name == key.name,
            };
            assert_eq!(listed.iter().filter(is_key).count(), 1, "{}", key.name);
        }
    }

    #[test]
    fn shipped_files_are_valid_and_use_distinct_ports() {
        for (i, node) in ["node1", "node2", "node3"].into_iter().enumerate() {
            let file = Some(workspace(&format!("{node}.toml")));
            let config = load(&Sources {
                file,
                ..Sources::default()
            })
            .unwrap()
            .config;
            assert_eq!(config.node.name, node);
            assert_eq!(config.node.data_dir, Path::new("data").join(node));
            assert_eq!(config.listen.redis, format!("127.0.0.1:6{}79", i + 3));
            assert_eq!(config.listen.peer, format!("127.0.0.1:8{}99", i + 1));
            assert_eq!(config.listen.http, format!("127.0.0.1:8{}98", i + 1));
            assert_eq!(config.ring.partitions, 16);
        }
        load(&Sources {
            file: Some(workspace("ct.toml")),
            ..Sources::default()
        })
        .unwrap();
    }
}
