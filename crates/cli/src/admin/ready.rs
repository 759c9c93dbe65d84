//! The command `rkv wait`.

use std::time::{Duration, Instant};

use serde_json::json;

use crate::api::{Node, STATUS_PROBE_TIMEOUT};
use crate::failure::{Failure, Kind};
use crate::output::Output;
use crate::{Global, Outcome};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time after which the command says what it waits for. Most nodes have started by then.
const MESSAGE_DELAY: Duration = Duration::from_secs(5);

/// `rkv wait [--timeout T]`.
pub(crate) fn wait(global: &Global, timeout: Duration) -> Result<Outcome, Failure> {
    let (node, output) = (global.node()?, global.output());
    poll_until_ready(&node, timeout, &output)?;
    output.result(&json!({"ready": true}).to_string(), || "ready\n".to_owned())?;
    Ok(Outcome::Done)
}

fn poll_until_ready(node: &Node, timeout: Duration, output: &Output) -> Result<(), Failure> {
    let began = Instant::now();
    let mut printed = None;
    while let Some(obstacle) = obstacle(node)? {
        if began.elapsed() >= timeout {
            let message = format!("not ready within {timeout:?}: {obstacle}");
            return Err(Failure::new(Kind::Timeout, "not_ready", message));
        }
        if began.elapsed() >= MESSAGE_DELAY && printed.as_ref() != Some(&obstacle) {
            output.inform(&format!("waiting: {obstacle}"));
            printed = Some(obstacle);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}

/// Describes why `node` is not ready; `None` if it is. Fails if waiting cannot help, as after a
/// rejected certificate.
fn obstacle(node: &Node) -> Result<Option<String>, Failure> {
    match node.readiness(STATUS_PROBE_TIMEOUT) {
        Ok(readiness) if readiness.ready => Ok(None),
        Ok(readiness) => {
            let reason = readiness.reason.as_deref().unwrap_or("not ready");
            let summary = || format!("{reason}; see `rkv status` on that node");
            Ok(Some(readiness.message.clone().unwrap_or_else(summary)))
        }
        Err(failure) if failure.has_reason("tls") => Err(failure),
        Err(failure) if matches!(failure.kind, Kind::Unreachable | Kind::Timeout) => {
            let hint = "if the node has exited, its log has the cause";
            Ok(Some(failure.with_note(hint).message))
        }
        Err(failure) => Err(failure),
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, Write};
    use std::net::TcpListener;

    use super::*;

    const READY: (u16, &str) = (200, r#"{"ready":true,"reason":null,"message":null}"#);
    const STARTING: (u16, &str) = (503, r#"{"ready":false,"reason":"starting"}"#);

    /// Waits for a node that sends these statuses and bodies, and then closes its port.
    fn wait_for(responses: &'static [(u16, &str)], timeout: Duration) -> Result<(), Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let node = Node::plain(&listener.local_addr().unwrap().to_string(), None);
        std::thread::spawn(move || {
            for (status, body) in responses {
                let (mut stream, _) = listener.accept().unwrap();
                let mut lines = BufReader::new(&stream).lines();
                while !lines.next().unwrap().unwrap().is_empty() {}
                let headers = format!("connection: close\r\ncontent-length: {}", body.len());
                write!(stream, "HTTP/1.1 {status} \r\n{headers}\r\n\r\n{body}").unwrap();
            }
        });
        poll_until_ready(&node, timeout, &Output::new(false, true, false))
    }

    #[test]
    fn wait_lasts_until_the_node_is_ready() {
        wait_for(&[STARTING, STARTING, READY], Duration::from_secs(60)).unwrap();
    }

    #[test]
    fn timeout_names_the_obstacle() {
        let failure = wait_for(&[STARTING], Duration::ZERO).unwrap_err();
        assert_eq!(failure.kind, Kind::Timeout);
        assert!(failure.message.contains(": starting;"), "{failure:?}");
    }

    #[test]
    fn another_http_server_is_not_a_ready_node() {
        for responses in [&[(200, "<html>")], &[(404, "not found")]] {
            let failure = wait_for(responses, Duration::from_secs(60)).unwrap_err();
            assert_eq!(failure.kind, Kind::Internal);
        }
    }
}
