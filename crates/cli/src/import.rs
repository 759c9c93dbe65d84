//! The command `rkv import`, and how keys are sent to a node: [`sending`]. [`redis`] reads those of a running Redis.

mod redis;
pub(crate) mod sending;

use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use rkv_tls::Source;
use rkv_tls::client::Files;
use serde_json::json;

use super::export::Progress;
use super::failure::{Failure, Kind};
use super::{End, Global};
use sending::Sending;

/// No line is longer: it would be refused anyway.
const LINE_BYTES: u64 = 256 << 20;
/// What some programs put in front of a text.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// Where the keys come from.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub(crate) struct From {
    /// Lines of JSON; `-` is standard input
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// All keys of a running Redis: redis://[USER@]HOST[:PORT][/DATABASE], or rediss:// over TLS
    #[arg(long, value_name = "URL")]
    redis: Option<String>,
}

/// The password and certificates for the Redis server.
#[derive(Debug, Args)]
pub(crate) struct RedisAccess {
    /// File that holds the Redis password [env: RKV_IMPORT_PASSWORD, the password itself]
    #[arg(long, value_name = "FILE", requires = "redis", conflicts_with = "file")]
    redis_password_file: Option<PathBuf>,
    /// Who signed that Redis's certificate; otherwise whoever the system trusts
    #[arg(long, value_name = "FILE", requires = "redis", conflicts_with = "file")]
    redis_ca_file: Option<PathBuf>,
    /// A certificate to show it, where it asks for one
    #[arg(long, value_name = "FILE", requires_all = ["redis", "redis_key_file"], conflicts_with = "file")]
    redis_cert_file: Option<PathBuf>,
    /// The certificate's key
    #[arg(long, value_name = "FILE", requires = "redis_cert_file")]
    redis_key_file: Option<PathBuf>,
}

impl RedisAccess {
    /// Returns the password of the file, else that of the URL, else that of the environment.
    fn password(&self, global: &Global, in_url: Option<String>) -> Result<Option<String>, Failure> {
        if in_url.is_some() {
            global.output().note(
                "warning: a password in --redis is visible in the process list: use \
                 --redis-password-file or RKV_IMPORT_PASSWORD",
            );
        }
        let Some(path) = &self.redis_password_file else {
            let variable = std::env::var("RKV_IMPORT_PASSWORD").ok();
            return Ok(in_url.or(variable.filter(|it| !it.is_empty())));
        };
        let why = match rkv_config::text::read_secret(path) {
            Ok(password) if !password.is_empty() => return Ok(Some(password)),
            Ok(_) => "the file is empty".to_owned(),
            Err(why) => why.to_string(),
        };
        let path = path.display();
        Err(Failure::usage(format!(
            "--redis-password-file {path}: {why}"
        )))
    }

    fn files(self) -> Files {
        let source = |name, path| Source { name, path };
        let own = self.redis_cert_file.zip(self.redis_key_file);
        Files {
            authorities: self
                .redis_ca_file
                .map(|path| source("--redis-ca-file", path)),
            own: own.map(|(certificate, key)| {
                let certificate = source("--redis-cert-file", certificate);
                (certificate, source("--redis-key-file", key))
            }),
        }
    }
}

/// `rkv import FILE`, `rkv import --redis URL`.
pub(crate) fn import(
    global: &Global,
    keyspace: &str,
    from: From,
    access: RedisAccess,
) -> Result<End, Failure> {
    let node = global.node()?;
    let mut sending = Sending::to(&node, keyspace);
    let mut progress = Progress::of(global, format!("imported into {keyspace}"));
    let skipped = match (from.file, from.redis) {
        (_, Some(url)) => {
            let mut address = redis::Address::parse(&url)
                .map_err(|why| Failure::usage(format!("--redis is no address: {why}")))?;
            address.password = access.password(global, address.password.take())?;
            node.check_reachable()?;
            redis::read(&address, &access.files(), &mut sending, &mut progress)?
        }
        (file, None) => {
            let file = file.unwrap_or_else(|| PathBuf::from("-"));
            let input = open(&file)?;
            node.check_reachable()?;
            read_file(&file, input, &mut sending, &mut progress)?;
            None
        }
    };
    let sent = sending.finish()?;
    let output = global.output();
    let document = json!({
        "ok": true, "keyspace": keyspace, "keys": sent.keys, "ended": sent.ended,
        "skipped": skipped.as_ref().map_or(0, |it| it.count),
    });
    output.result(&document.to_string(), || {
        let mut text = format!("imported {} keys into keyspace {keyspace}", sent.keys);
        if sent.ended > 0 {
            text.push_str(&format!("; left out {} whose time had come", sent.ended));
        }
        text + "\n"
    })?;
    if let Some(skipped) = skipped {
        output.note(&format!(
            "left out {} keys of types that only modules of Redis know, such as '{}'",
            skipped.count, skipped.first
        ));
    }
    Ok(End::Done)
}

fn unreadable(path: &Path, why: &io::Error) -> Failure {
    let text = format!("cannot read {}: {why}", path.display());
    Failure::new(Kind::Usage, "input", text)
}

fn open(path: &Path) -> Result<Box<dyn BufRead>, Failure> {
    if path == Path::new("-") {
        return Ok(Box::new(io::stdin().lock()));
    }
    let file = File::open(path).map_err(|why| unreadable(path, &why))?;
    Ok(Box::new(BufReader::new(file)))
}

fn read_file(
    path: &Path,
    mut input: impl BufRead,
    sending: &mut Sending,
    progress: &mut Progress,
) -> Result<(), Failure> {
    let cannot = |why: io::Error| unreadable(path, &why);
    let (mut line, mut number) = (Vec::new(), 0);
    loop {
        line.clear();
        let mut within = input.by_ref().take(LINE_BYTES);
        if within.read_until(b'\n', &mut line).map_err(cannot)? == 0 {
            return Ok(());
        }
        number += 1;
        if !line.ends_with(b"\n") && line.len() as u64 == LINE_BYTES {
            let text = format!(
                "line {number} is longer than {LINE_BYTES} bytes: these are no lines of JSON"
            );
            return Err(Failure::usage(text));
        }
        let text = match number {
            1 => line.strip_prefix(BYTE_ORDER_MARK).unwrap_or(&line),
            _ => &line[..],
        };
        let text = text.trim_ascii();
        if !text.is_empty() {
            sending.push(Some(number), text)?;
            progress.at(sending.sent().keys, sending.sent().bytes);
        }
    }
}
