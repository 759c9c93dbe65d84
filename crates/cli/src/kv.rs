//! The commands `rkv get`, `put` and `delete`.

use std::ffi::OsString;
use std::io::Read;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use clap::Args;
use rkv_api::documents::{GetResponse, KvRequest, PutResponse};
use rkv_config::duration::parse_millis;
use serde_json::{Map, Value};

use crate::api::target::Target;
use crate::api::{Node, RESPONSE_TIMEOUT, Response, TIMEOUT_MARGIN};
use crate::failure::{Failure, Kind};
use crate::output::table;
use crate::{Global, Outcome};

/// The flags shared by get, put and delete.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct CommonArgs {
    /// Keyspace to use [default: `default`; in standalone mode, that of database 0]
    #[arg(long, value_name = "K")]
    keyspace: Option<String>,
    /// Redis database to use, instead of a keyspace
    #[arg(long, value_name = "N", conflicts_with = "keyspace")]
    database: Option<u64>,
    /// Number of replicas to send the request to
    #[arg(long, value_name = "N")]
    n: Option<u32>,
    /// Request timeout, such as 250ms or 5s; a bare number is milliseconds [default: the node's
    /// request.timeout_ms]
    #[arg(long, value_name = "T", value_parser = parse_millis)]
    timeout: Option<Duration>,
}

/// The flags of get.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ReadArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Read quorum: number of replies to wait for
    #[arg(long, value_name = "R")]
    r: Option<u32>,
    /// Number of those replies that must come from owners, not from fallbacks
    #[arg(long, value_name = "R")]
    pr: Option<u32>,
    /// Causal context from an earlier reply
    #[arg(long, value_name = "C", hide = true)]
    context: Option<String>,
    /// Print only the bytes of the value, without adding a newline
    #[arg(long)]
    raw: bool,
    /// Exit with 1 instead of 0 if the key is not found
    #[arg(long)]
    exit_code: bool,
}

/// The flags of put and delete.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct WriteArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Write quorum: number of acknowledgements to wait for
    #[arg(long, value_name = "W")]
    w: Option<u32>,
    /// Number of those acknowledgements that must come from owners, not from fallbacks
    #[arg(long, value_name = "W")]
    pw: Option<u32>,
    /// Causal context from an earlier reply
    #[arg(long, value_name = "C")]
    context: Option<String>,
}

impl CommonArgs {
    fn request(&self, key: OsString) -> KvRequest {
        let (key, key_base64) = match key.into_string() {
            Ok(key) => (Some(key), None),
            Err(bytes) => (None, Some(BASE64_STANDARD.encode(bytes.into_vec()))),
        };
        KvRequest {
            key,
            key_base64,
            n: self.n,
            timeout_ms: self.timeout.map(|timeout| timeout.as_millis() as u64),
            ..KvRequest::default()
        }
    }

    /// Returns the name of the keyspace that the flags select on `node`.
    fn keyspace(&self, global: &Global, node: &Node) -> Result<String, Failure> {
        let target = Target {
            keyspace: self.keyspace.as_deref(),
            database: self.database,
        };
        target.resolve_within(node, global.output(), self.response_timeout())
    }

    fn response_timeout(&self) -> Duration {
        self.timeout
            .map_or(RESPONSE_TIMEOUT, |timeout| timeout + TIMEOUT_MARGIN)
    }
}

impl WriteArgs {
    fn request(&self, key: OsString) -> KvRequest {
        KvRequest {
            w: self.w,
            pw: self.pw,
            context: self.context.clone(),
            ..self.common.request(key)
        }
    }

    /// Returns whether a quorum flag was given, in which case the replicas are listed.
    fn has_quorum_flags(&self) -> bool {
        self.common.n.or(self.w).or(self.pw).is_some()
    }
}

/// `rkv get KEY`. Prints the value to stdout, or nothing if the key is not found.
pub(crate) fn get(global: &Global, key: OsString, args: &ReadArgs) -> Result<Outcome, Failure> {
    let output = global.output();
    let node = global.node()?;
    let keyspace = args.common.keyspace(global, &node)?;
    let request = KvRequest {
        keyspace: Some(keyspace.clone()),
        r: args.r,
        pr: args.pr,
        context: args.context.clone(),
        ..args.common.request(key)
    };
    let response = node.query("/v1/kv/get", &request, args.common.response_timeout())?;
    let got: GetResponse = response.read()?;
    let absent = match args.exit_code {
        true => Outcome::Failed,
        false => Outcome::Done,
    };
    if output.is_json() {
        output.result(&document(&response, &keyspace)?, String::new)?;
        return Ok(if got.found { Outcome::Done } else { absent });
    }
    let has_quorum_flags = args.common.n.or(args.r).or(args.pr).is_some();
    let list = table::replicas(&got.replicas);
    if !got.found {
        output.inform("not found");
        if has_quorum_flags || output.is_verbose() {
            output.inform(list.trim_end());
        }
        return Ok(absent);
    }
    output.bytes(&displayed(value(&got)?, args.raw))?;
    if let Some(omitted) = got.omitted_siblings {
        let shown = got.siblings.len();
        output.inform(&format!(
            "showing the latest of {} siblings: --json shows the newest {shown} and the context \
             needed to replace those",
            shown + omitted
        ));
    } else if got.siblings.len() > 1 {
        output.inform(&format!(
            "showing the latest of {} siblings: --json shows all of them and the context needed to \
             replace them",
            got.siblings.len()
        ));
    }
    if has_quorum_flags && !args.raw {
        output.bytes(list.as_bytes())?;
    } else if output.is_verbose() {
        output.inform(list.trim_end());
    }
    Ok(Outcome::Done)
}

/// Returns the node's response with the field `keyspace` added.
fn document(response: &Response, keyspace: &str) -> Result<String, Failure> {
    let mut fields: Map<String, Value> = response.read()?;
    fields.insert("keyspace".to_owned(), keyspace.into());
    Ok(Value::Object(fields).to_string())
}

fn value(got: &GetResponse) -> Result<Vec<u8>, Failure> {
    match (&got.value_base64, &got.value) {
        (Some(encoded), _) => BASE64_STANDARD
            .decode(encoded)
            .map_err(|error| Failure::internal(format!("invalid base64 in the response: {error}"))),
        (None, Some(text)) => Ok(text.clone().into_bytes()),
        (None, None) => Err(Failure::internal("the response contains no value")),
    }
}

/// Appends a newline to text that lacks one, unless `raw` is set. Binary values are unchanged.
fn displayed(mut value: Vec<u8>, raw: bool) -> Vec<u8> {
    if !raw && !value.ends_with(b"\n") && std::str::from_utf8(&value).is_ok() {
        value.push(b'\n');
    }
    value
}

/// `rkv put KEY VALUE`; the value `-` is read from stdin.
pub(crate) fn put(
    global: &Global,
    key: OsString,
    value: OsString,
    args: &WriteArgs,
) -> Result<Outcome, Failure> {
    let value = if value == "-" {
        stdin()?
    } else {
        value.into_vec()
    };
    let request = KvRequest {
        value_base64: Some(BASE64_STANDARD.encode(value)),
        ..args.request(key)
    };
    write(global, "/v1/kv/put", request, args)
}

/// `rkv delete KEY`.
pub(crate) fn delete(global: &Global, key: OsString, args: &WriteArgs) -> Result<Outcome, Failure> {
    write(global, "/v1/kv/delete", args.request(key), args)
}

fn write(
    global: &Global,
    path: &str,
    mut request: KvRequest,
    args: &WriteArgs,
) -> Result<Outcome, Failure> {
    let output = global.output();
    let node = global.node()?;
    let keyspace = args.common.keyspace(global, &node)?;
    request.keyspace = Some(keyspace.clone());
    let response = node.post(path, &request, args.common.response_timeout())?;
    let put: PutResponse = response.read()?;
    output.result(&document(&response, &keyspace)?, || {
        let list = if args.has_quorum_flags() || output.is_verbose() {
            table::replicas(&put.replicas)
        } else {
            String::new()
        };
        format!("ok\n{list}")
    })?;
    Ok(Outcome::Done)
}

fn stdin() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    match std::io::stdin().lock().read_to_end(&mut value) {
        Ok(_) => Ok(value),
        Err(error) => Err(Failure::new(
            Kind::Internal,
            "stdin",
            format!("cannot read the value from stdin: {error}"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binary_keys_and_values_are_preserved() {
        let request = CommonArgs::default().request(OsString::from_vec(vec![0xff, 0]));
        assert_eq!(
            (request.key, request.key_base64),
            (None, Some("/wA=".into()))
        );
        let request = CommonArgs::default().request("k".into());
        assert_eq!((request.key, request.key_base64), (Some("k".into()), None));
        for (value, raw, out) in [
            (&b"v"[..], false, &b"v\n"[..]),
            (b"v\n", false, b"v\n"),
            (b"v", true, b"v"),
            (b"\xff", false, b"\xff"),
            (b"", false, b"\n"),
        ] {
            assert_eq!(displayed(value.to_vec(), raw), out);
        }
    }
}
