//! The command `rkv import`.
//!
//! - [`sender`]: sends records to a node in batches
//! - [`chunked_key`]: notices that a key was lost between two of its chunks
//! - [`held_lines`]: imports the timers and messages of a service last
//! - [`compression`]: decompresses an input file
//! - [`file_type`]: recognises the type of an input file
//! - [`follow`]: replicates from a running Redis server, and cuts over
//! - [`rdb`]: imports an RDB file
//! - [`scan`]: imports the databases of a running Redis server
//! - [`redis`]: the connections to such a server

mod chunked_key;
mod compression;
mod file_type;
mod follow;
pub(crate) mod held_lines;
pub(crate) mod rdb;
mod redis;
mod scan;
pub(crate) mod sender;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use rkv_api::documents::Keyspaces;
use rkv_records::service::NAME_PREFIX;
use rkv_ring::keyspace::DEFAULT_NAME;
use rkv_tls::Source;
use rkv_tls::client::Files;
use serde_json::json;

use crate::api::Node;
use crate::api::retry::retry;
use crate::api::target::Target;
use crate::failure::{Failure, Kind};
use crate::output::progress::Progress;
use crate::{Global, Outcome};
use compression::{Decompressed, DecompressionError};
use file_type::FileType;
use redis::{Address, Endpoint, Mode};
use sender::{ImportTotals, Sender};

/// Maximum length of an input line. The node would reject a longer one anyway.
const MAX_LINE_BYTES: u64 = 2 * rkv_records::MAX_STATE_BYTES as u64;
/// The UTF-8 byte-order mark, which some editors write at the start of a file.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The end of `rkv import --help`.
pub(crate) const HELP: &str = "\
Imported keys overwrite existing keys; --rdb needs --overwrite for that. Database N of Redis goes to
the keyspace that SELECT N selects. Lists, streams and field TTLs require a Raft keyspace.
Files may be compressed with gzip or zstd.

Examples:
  rkv import keys.jsonl
  echo '{\"key\":\"greeting\",\"value\":\"hello\",\"expires_at_ms\":1900000000000}' | rkv import -
  rkv import --rdb dump.rdb --check
  rkv import --redis redis://10.0.0.5:6379/0 --redis-password-file secret --keyspace strong
  rkv import --redis redis://10.0.0.5:6379 --follow

Further exit codes: 6 truncated file, 7 corrupt file, 8 unknown type byte, 9 unsupported data,
10 replication refused, 11 target not empty, 12 cut-over undone, 13 source may refuse writes.";

/// The source of the keys.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct ImportSource {
    /// File of JSON lines, or `-` for stdin
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// RDB file of Redis or Valkey, or `-` for stdin
    #[arg(long, value_name = "FILE")]
    rdb: Option<PathBuf>,
    /// Redis server to copy all keys from: redis://[USER@]HOST[:PORT][/DATABASE], or rediss:// for
    /// TLS
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
}

/// The options for the data of a Redis server.
#[derive(Debug, Args)]
pub(crate) struct ImportOptions {
    /// Check the RDB file and the target, and write nothing
    #[arg(long, conflicts_with_all = ["file", "redis"])]
    check: bool,
    /// Import the rest if some keys, databases or function libraries cannot be imported
    #[arg(long, conflicts_with = "file")]
    skip_unsupported: bool,
    /// Import the RDB file even if the target has keys; those in the file are replaced
    #[arg(long, conflicts_with_all = ["file", "redis"])]
    overwrite: bool,
    /// The only database of the RDB file to import [default: all, and the functions]; for JSON
    /// lines, the database to import into
    #[arg(long, value_name = "N", conflicts_with = "redis")]
    database: Option<u64>,
    #[command(flatten)]
    live: Box<follow::FollowArgs>,
}

/// The password and certificates for the Redis server.
#[derive(Debug, Args)]
pub(crate) struct RedisAccess {
    /// File containing the Redis password [env: RKV_IMPORT_PASSWORD, the password itself]
    #[arg(long, value_name = "FILE", requires = "redis", conflicts_with_all = ["file", "rdb"])]
    redis_password_file: Option<PathBuf>,
    /// CA certificates for verifying the Redis server [default: the system trust store]
    #[arg(long, value_name = "FILE", requires = "redis", conflicts_with_all = ["file", "rdb"])]
    redis_ca_file: Option<PathBuf>,
    /// Client certificate, if the Redis server requires one
    #[arg(long, value_name = "FILE", requires_all = ["redis", "redis_key_file"], conflicts_with_all = ["file", "rdb"])]
    redis_cert_file: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, value_name = "FILE", requires = "redis_cert_file")]
    redis_key_file: Option<PathBuf>,
}

impl RedisAccess {
    /// Returns the password of the file, else that of the URL, else that of the environment.
    fn password(&self, global: &Global, in_url: Option<String>) -> Result<Option<String>, Failure> {
        if in_url.is_some() {
            global.output().inform(
                "warning: a password in --redis is visible in the process list: use \
                 --redis-password-file or RKV_IMPORT_PASSWORD",
            );
        }
        let Some(path) = &self.redis_password_file else {
            let variable = std::env::var("RKV_IMPORT_PASSWORD").ok();
            return Ok(in_url.or(variable.filter(|it| !it.is_empty())));
        };
        let problem = match rkv_config::text::read_secret(path) {
            Ok(password) if !password.is_empty() => return Ok(Some(password)),
            Ok(_) => "the file is empty".to_owned(),
            Err(error) => error.to_string(),
        };
        let path = path.display();
        Err(Failure::usage(format!(
            "--redis-password-file {path}: {problem}"
        )))
    }

    fn files(self) -> Files {
        let source = |name, path| Source { name, path };
        let identity = self.redis_cert_file.zip(self.redis_key_file);
        Files {
            authorities: self
                .redis_ca_file
                .map(|path| source("--redis-ca-file", path)),
            own: identity.map(|(certificate, key)| {
                let certificate = source("--redis-cert-file", certificate);
                (certificate, source("--redis-key-file", key))
            }),
        }
    }
}

/// `rkv import FILE`, `rkv import --rdb FILE`, `rkv import --redis URL`.
pub(crate) fn import(
    global: &Global,
    keyspace: Option<String>,
    from: ImportSource,
    access: RedisAccess,
    options: ImportOptions,
) -> Result<Outcome, Failure> {
    if let Some(path) = from.rdb {
        let selection = rdb::Options {
            keyspace,
            database: options.database,
            skip_unsupported: options.skip_unsupported,
            overwrite: options.overwrite,
            keep_expired: false,
        };
        return rdb::import(global, &path, &selection, options.check);
    }
    if let Some(url) = from.redis {
        let mut address = Address::parse(&url)
            .map_err(|problem| Failure::usage(format!("invalid --redis URL: {problem}")))?;
        address.password = access.password(global, address.password.take())?;
        let mode = if options.live.is_live() {
            Mode::Follow
        } else {
            Mode::Scan
        };
        let files = access.files();
        let source = Endpoint {
            address,
            files,
            mode,
        };
        let skip_unsupported = options.skip_unsupported;
        return match mode {
            Mode::Follow => follow::run(global, source, keyspace, &options.live),
            Mode::Scan => scan::import(global, &source, keyspace.as_deref(), skip_unsupported),
        };
    }
    let file = from.file.unwrap_or_else(|| PathBuf::from("-"));
    let (keyspace, database) = (keyspace.as_deref(), options.database);
    import_lines(global, Target { keyspace, database }, &file)
}

fn import_lines(global: &Global, target: Target<'_>, file: &Path) -> Result<Outcome, Failure> {
    let node = global.node()?;
    let input = open(file)?;
    if file != Path::new("-") && file.is_file() {
        // A wrong file is reported even if the node is down.
        FileType::JsonLines.require(open(file)?, file)?;
        let verified = Decompressed::new(open(file)?).and_then(Decompressed::verify);
        verified.map_err(|error| unreadable(file, &error).nothing_written())?;
    }
    node.check_reachable()?;
    let keyspace = &*retry(|| target.resolve(&node, global.output()))?;
    let is_user_state = is_user_state(&node, keyspace);
    // A pipe cannot be read twice, so only each of its batches is checked as a whole.
    if file != Path::new("-") && file.is_file() && is_user_state {
        let mut checker = Sender::checking(&node, keyspace);
        let mut progress = Progress::of(global, format!("checked for {keyspace}"));
        read_file(file, open(file)?, &mut checker, &mut progress)?;
        checker.finish()?;
    }
    let mut sender = Sender::to(&node, keyspace);
    sender.held = (is_user_state || keyspace.starts_with(NAME_PREFIX)).then(Default::default);
    let mut progress = Progress::of(global, format!("imported into {keyspace}"));
    read_file(file, input, &mut sender, &mut progress)?;
    let sent = sender.finish()?;
    let document = json!({
        "ok": true, "keyspace": keyspace, "keys": sent.keys, "ended": sent.expired, "skipped": 0,
        "evicted": sent.evicted,
    });
    let text = || describe(keyspace, sent);
    global.output().result(&document.to_string(), text)?;
    Ok(Outcome::Done)
}

/// Returns the line that reports an import into one keyspace.
fn describe(keyspace: &str, sent: ImportTotals) -> String {
    let (keys, losses) = (sent.keys, sent.losses());
    format!("imported {keys} keys into keyspace {keyspace}{losses}\n")
}

/// Returns whether `name` is a machine or a service. If the node cannot tell, the import itself
/// reports why.
fn is_user_state(node: &Node, name: &str) -> bool {
    let service = format!("{NAME_PREFIX}{name}");
    let keyspaces = (name != DEFAULT_NAME).then(|| node.get_json::<Keyspaces>("/v1/keyspaces"));
    matches!(keyspaces, Some(Ok(keyspaces)) if keyspaces.exports(name) || keyspaces.exports(&service))
}

/// Returns the name of an input for a message.
fn name_of(path: &Path) -> String {
    match path == Path::new("-") {
        true => "the standard input".to_owned(),
        false => path.display().to_string(),
    }
}

fn unreadable(path: &Path, cause: &io::Error) -> Failure {
    if let Some(error) = DecompressionError::inside(cause) {
        return error.failure(path);
    }
    let text = format!("cannot read {}: {cause}", path.display());
    Failure::new(Kind::Usage, "input", text)
}

fn open(path: &Path) -> Result<Box<dyn Read>, Failure> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin().lock()));
    }
    let file = File::open(path).map_err(|error| unreadable(path, &error))?;
    Ok(Box::new(file))
}

fn read_file(
    path: &Path,
    input: impl Read,
    sender: &mut Sender,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let cannot = |error: io::Error| unreadable(path, &error);
    let mut input = BufReader::new(FileType::JsonLines.require(input, path)?);
    let (mut line, mut number) = (Vec::new(), 0);
    loop {
        line.clear();
        let mut limited = input.by_ref().take(MAX_LINE_BYTES);
        if limited.read_until(b'\n', &mut line).map_err(cannot)? == 0 {
            return Ok(());
        }
        number += 1;
        if !line.ends_with(b"\n") && line.len() as u64 == MAX_LINE_BYTES {
            let text = format!(
                "line {number} is longer than {MAX_LINE_BYTES} bytes: the input is not JSON lines"
            );
            return Err(Failure::usage(text));
        }
        let text = match number {
            1 => line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&line),
            _ => &line[..],
        };
        let text = text.trim_ascii();
        if !text.is_empty() {
            sender.push(Some(number), text)?;
            progress.at(sender.sent().keys, sender.sent().bytes);
        }
    }
}
