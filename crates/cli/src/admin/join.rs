//! The command `rkv cluster join`, which takes the peer or HTTP address of a member.
//!
//! A node joins through a peer address. For an HTTP address, the command first asks the member for
//! its peer address. An address without a scheme is tried as a peer address first, because a peer
//! listener logs a warning for anything but a handshake.

use rkv_api::documents::{JoinRequest, PendingJoin, PlanKeyspaces, Staged, Status};
use serde_json::{Map, Value};

use crate::api::{Node, RESPONSE_TIMEOUT, Response};
use crate::endpoint::{DEFAULT_HTTP_PORT, with_port};
use crate::failure::{Failure, Kind};
use crate::output::{Output, plan};
use crate::{Global, Outcome};

/// The port of the default `listen.peer`.
const DEFAULT_PEER_PORT: u16 = 7379;

/// The argument of the command.
#[derive(Debug, PartialEq, Eq)]
enum MemberAddress {
    /// The base URL of an HTTP listener.
    Url(String),
    /// The `host:port` of any listener.
    Socket(String),
}

impl MemberAddress {
    fn parse(text: &str) -> Option<MemberAddress> {
        let text = text.trim();
        let Some((scheme, rest)) = text.split_once("://") else {
            return with_port(text, DEFAULT_PEER_PORT).map(MemberAddress::Socket);
        };
        let scheme = scheme.to_ascii_lowercase();
        // A URL that was copied from the dashboard may have a path or a fragment.
        let address = with_port(rest.split(['/', '#', '?']).next()?, DEFAULT_HTTP_PORT)?;
        let is_http = scheme == "http" || scheme == "https";
        is_http.then(|| MemberAddress::Url(format!("{scheme}://{address}")))
    }
}

/// `rkv cluster join ADDRESS`.
pub(crate) fn join(global: &Global, address: &str) -> Result<Outcome, Failure> {
    let Some(address) = MemberAddress::parse(address) else {
        return Err(Failure::usage(format!(
            "{address:?} is not the address of a member: give its host, its peer address (such as \
             10.0.0.1:{DEFAULT_PEER_PORT}) or its HTTP address (such as \
             http://10.0.0.1:{DEFAULT_HTTP_PORT})"
        )));
    };
    let (node, output) = (global.node()?, global.output());
    let (peer, response) = match address {
        MemberAddress::Url(url) => join_through_http(global, &node, &global.node_at(&url)?)?,
        MemberAddress::Socket(address) => match request_join(&node, &address) {
            Err(failure) if failure.has_reason("not_reachable") => {
                let member = node.with_address(&address);
                check_http_listener(&member, &address, failure)?;
                join_through_http(global, &node, &member)?
            }
            result => (address, result?),
        },
    };
    response.print(output, |staged: &Staged| {
        let joiner = &staged.staged.node;
        format!("Success: staged join request for {joiner} to {peer}\n")
    })?;
    output.inform(&format!(
        "review the plan: {}",
        global.command("cluster plan")
    ));
    Ok(Outcome::Done)
}

fn request_join(node: &Node, peer: &str) -> Result<Response, Failure> {
    let peer = peer.to_owned();
    node.post("/v1/cluster/join", &JoinRequest { peer }, RESPONSE_TIMEOUT)
}

/// Succeeds if a node's HTTP listener is at `address`, at which a join failed with `unanswered`.
fn check_http_listener(member: &Node, address: &str, unanswered: Failure) -> Result<(), Failure> {
    if member.is_redis_listener() {
        let message = format!(
            "{address} is a Redis port (`listen.redis`): give that node's peer address \
             (`listen.peer`, by default port {DEFAULT_PEER_PORT}) or its HTTP address"
        );
        return Err(Failure::new(Kind::Refused, "not_reachable", message));
    }
    match member.is_http_listener() {
        true => Ok(()),
        false => Err(unanswered),
    }
}

/// Joins `node` to the cluster of `member`. Returns the member's peer address and the response.
fn join_through_http(
    global: &Global,
    node: &Node,
    member: &Node,
) -> Result<(String, Response), Failure> {
    let url = member.url();
    let no_peer_address = |cause: &str| {
        let message = format!(
            "failed to ask {url} for its peer address ({cause}): check the address, or give the \
             member's peer address instead, which `rkv cluster members` shows there"
        );
        Failure::new(Kind::Refused, "not_reachable", message)
    };
    // The token must not go to an address that was mistyped.
    if !member.is_http_listener() {
        return Err(no_peer_address("no rkv node answers there"));
    }
    let status = member.get_json::<Status>("/v1/status");
    let status = status.map_err(|failure| no_peer_address(&failure.message))?;
    let mut members = status.members.into_iter();
    let itself = members.find(|member| Some(&member.name) == status.node.as_ref());
    let Some((name, Some(peer))) = itself.map(|member| (member.name, member.peer)) else {
        return Err(no_peer_address("its status does not list it"));
    };
    let message = format!("{url} is {name}, whose peer address is {peer}");
    global.output().inform(&message);
    let response = request_join(node, &peer)?;
    Ok((peer, response))
}

/// Prints the plan of the cluster that `node` is joining, and returns whether there is one. The JSON
/// result is `own_plan`, which is empty, with the field `join` added.
pub(super) fn show_pending(
    node: &Node,
    output: Output,
    own_plan: &Response,
) -> Result<bool, Failure> {
    let response = match node.get("/v1/cluster/join", &[]) {
        // Older nodes accept only a POST.
        Err(failure) if failure.has_reason("not_joining") || failure.has_reason("wrong_method") => {
            return Ok(false);
        }
        response => response?,
    };
    let PendingJoin { member, http, plan } = response.read()?;
    let mut document: Map<String, Value> = own_plan.read()?;
    document.insert("join".to_owned(), response.read()?);
    output.result(&Value::Object(document).to_string(), || {
        let url = node.with_address(&http).url().to_owned();
        format!(
            "{}Only a member knows the sizes, the Raft transfers and all warnings, and can commit.\n\
             On {member}, run:\n  \
             rkv --node {url} cluster plan\n  rkv --node {url} cluster commit\n",
            plan::render(&plan, &PlanKeyspaces::default())
        )
    })?;
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn address_without_a_port_gets_the_default_of_its_listener() {
        for (text, expected) in [
            ("node1", "node1:7379"),
            (" 10.0.0.1:8199\r", "10.0.0.1:8199"),
            ("fd00::1", "[fd00::1]:7379"),
            ("[fd00::1]", "[fd00::1]:7379"),
            ("[fd00::1]:8199", "[fd00::1]:8199"),
        ] {
            let expected = MemberAddress::Socket(expected.to_owned());
            assert_eq!(MemberAddress::parse(text), Some(expected));
        }
        for (text, expected) in [
            ("http://node1", "http://node1:8098"),
            ("HTTPS://node1:443/", "https://node1:443"),
            ("http://[::1]:8198/#ring", "http://[::1]:8198"),
        ] {
            let expected = MemberAddress::Url(expected.to_owned());
            assert_eq!(MemberAddress::parse(text), Some(expected));
        }
    }

    #[test]
    fn malformed_addresses_are_rejected() {
        for text in [
            "",
            ":7379",
            "node1:",
            "node1:0",
            "node1:70000",
            "node 1",
            "a:b:c",
            "riak@node1",
            "http://",
            "redis://node1",
        ] {
            assert_eq!(MemberAddress::parse(text), None, "{text}");
        }
    }

    #[test]
    fn default_ports_are_those_of_the_configuration() {
        let defaults = include_str!("../../../../config/default.toml");
        assert!(defaults.contains(&format!("\npeer = \"127.0.0.1:{DEFAULT_PEER_PORT}\"")));
        assert!(defaults.contains(&format!("\nhttp = \"127.0.0.1:{DEFAULT_HTTP_PORT}\"")));
    }
}
