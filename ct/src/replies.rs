//! Compares the replies of rkv with those of redis-server.
//!
//! The same script runs on redis-server and on rkv, in RESP2 and in RESP3. The replies must be
//! equal byte for byte unless a line specifies otherwise ([`script`]). A line marked `[differs]` is
//! allowed only if the command table documents a difference for its command.
//!
//! In reading order:
//!
//! - [`script`]: the script format
//! - [`server`]: starts redis-server
//! - [`compare`]: compares two replies

pub mod compare;
pub mod script;
pub mod server;

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rkv_resp::Protocol;

use self::compare::Verdict;
use self::script::Script;
use crate::redis::Redis;

/// TTL rounds to the nearest second, so a longer pause after setting a TTL changes the reply.
const MAX_DURATION_BEFORE_TTL: Duration = Duration::from_millis(450);
/// The number of lines before a TTL command that may have set the TTL.
const LINES_BEFORE_TTL: usize = 16;
/// Maximum number of runs of a script on a host that pauses.
const MAX_RUNS: usize = 3;

/// The result of a script.
#[derive(Debug, Default)]
pub struct Outcome {
    /// Number of replies that matched.
    pub same: usize,
    /// Number of replies that the script excludes from the comparison.
    pub skipped: usize,
    /// A description of each unexpected difference.
    pub differences: Vec<String>,
}

/// Runs a script in both protocols on redis-server and on rkv, given their loopback ports.
pub fn run(script: &Script, reference: u16, rkv: u16) -> Result<Outcome> {
    let mut outcome = Outcome::default();
    for protocol in [Protocol::Resp2, Protocol::Resp3] {
        let expected = replies(script, reference, protocol)
            .with_context(|| format!("{} on redis-server", script.name))?;
        let got =
            replies(script, rkv, protocol).with_context(|| format!("{} on rkv", script.name))?;
        for (line, (expected, got)) in script.lines.iter().zip(expected.iter().zip(&got)) {
            match compare::compare(line, expected, got) {
                Verdict::Same => outcome.same += 1,
                Verdict::Skipped => outcome.skipped += 1,
                Verdict::Differs(how) => outcome.differences.push(format!(
                    "{}:{} {protocol:?} {}: {how}",
                    script.name, line.number, line.text
                )),
            }
        }
    }
    Ok(outcome)
}

fn replies(script: &Script, port: u16, protocol: Protocol) -> Result<Vec<Vec<u8>>> {
    for _ in 1..MAX_RUNS {
        if let (replies, true) = run_once(script, port, protocol)? {
            return Ok(replies);
        }
    }
    Ok(run_once(script, port, protocol)?.0)
}

/// Returns the replies, and whether all TTLs were read in time.
fn run_once(script: &Script, port: u16, protocol: Protocol) -> Result<(Vec<Vec<u8>>, bool)> {
    let mut connection = Redis::open(port, protocol, script.password.as_deref())?;
    let (mut replies, mut sent_at, mut is_in_time) = (Vec::new(), Vec::new(), true);
    for (index, line) in script.lines.iter().enumerate() {
        if line.is_on_a_new_connection {
            connection = Redis::open(port, protocol, script.password.as_deref())?;
        }
        sent_at.push(Instant::now());
        let reply = connection
            .say(&line.bytes)
            .with_context(|| format!("line {}: {}", line.number, line.text))?;
        replies.push(reply);
        let duration = sent_at[index.saturating_sub(LINES_BEFORE_TTL)].elapsed();
        is_in_time &= !line.text.starts_with("TTL ") || duration < MAX_DURATION_BEFORE_TTL;
    }
    Ok((replies, is_in_time))
}
