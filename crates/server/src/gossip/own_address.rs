//! Decides at which IP address this node tells its peers to gossip with it.
//!
//! `advertise.peer` may be a name whose record is late or stale. The node keeps looking it up until
//! the answer is an address of this host, and meanwhile uses the best evidence that it has:
//!
//! | the name resolves to | address | also published |
//! |---|---|---|
//! | an address of this host | that one | |
//! | another address: NAT, or a stale record | that one | the local address |
//! | nothing | the local address | |
//!
//! The local address is the one from which this host sends to its peers. A peer uses it only if
//! datagrams arrive from there (`routes.rs`), which shows that no NAT is in between.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use rkv_wire::bind::canonical;
use rkv_wire::resolver::Resolver;
use tokio::time::{Instant, timeout};

/// How long gossip waits at startup for the node's own name.
const FIRST_LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);
/// The minimum time after the first change of the address. It doubles with each further change,
/// because peers remember every address for 15 minutes, and a name's answers may rotate.
const FIRST_HOLD: Duration = Duration::from_secs(1);
const MAX_HOLD: Duration = Duration::from_secs(300);
/// After this time, the name is looked up less often. Behind NAT, the lookups never end.
const STARTUP_PERIOD: Duration = Duration::from_secs(60);
const LATER_REVIEW_INTERVAL: Duration = Duration::from_secs(10);

/// The addresses that a node publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Choice {
    pub(super) address: SocketAddr,
    /// The local address, if `address` is not one of this host.
    pub(super) local: Option<SocketAddr>,
    /// Whether the name server and this host agree on `address`, and any peer could use it.
    is_verified: bool,
}

impl Choice {
    /// Returns the choice of `address` alone, which is not verified.
    pub(super) fn of(address: SocketAddr) -> Choice {
        Choice {
            address,
            local: None,
            is_verified: false,
        }
    }
}

/// The inputs of a [`Choice`].
struct Evidence<'a> {
    listen: SocketAddr,
    /// The latest answer for the node's own name.
    answer: &'a [SocketAddr],
    /// The source address of datagrams to a peer.
    source: Option<IpAddr>,
    is_local: &'a dyn Fn(IpAddr) -> bool,
}

impl Evidence<'_> {
    fn choose(&self, current: SocketAddr) -> Choice {
        let is_wildcard = self.listen.ip().is_unspecified();
        let local = match is_wildcard {
            true => self.source.map(|ip| (ip, self.listen.port()).into()),
            false => Some(self.listen),
        };
        // Some systems map their host name to a loopback address, which remote peers cannot use.
        let is_remote = local.is_some_and(|local: SocketAddr| !local.ip().is_loopback());
        let is_usable = |address: &&SocketAddr| {
            serves_family(self.listen, address.ip())
                && !address.ip().is_unspecified()
                && !(is_remote && address.ip().is_loopback())
        };
        let is_own = |address: &SocketAddr| match is_wildcard {
            true => (self.is_local)(address.ip()),
            false => address.ip() == self.listen.ip(),
        };
        let usable = self.answer.iter().filter(is_usable);
        let best = usable.min_by_key(|address| (!is_own(address), **address != current));
        match best {
            Some(address) if is_own(address) => Choice {
                address: *address,
                local: None,
                is_verified: !is_wildcard || !address.ip().is_loopback(),
            },
            Some(address) => Choice {
                address: *address,
                local,
                is_verified: false,
            },
            None => Choice::of(local.unwrap_or(self.listen)),
        }
    }
}

/// Returns whether a socket that is bound to `listen` receives datagrams of the family of `ip`.
fn serves_family(listen: SocketAddr, ip: IpAddr) -> bool {
    listen.is_ipv4() == ip.is_ipv4() || listen.ip() == Ipv6Addr::UNSPECIFIED
}

/// Follows the address of this node.
pub(super) struct OwnAddress {
    /// `advertise.peer`
    name: String,
    listen: SocketAddr,
    source: Option<IpAddr>,
    choice: Choice,
    /// The address changes no earlier than this, except to a verified one.
    held_until: Instant,
    next_hold: Duration,
    started_at: Instant,
    reviewed_at: Instant,
}

impl OwnAddress {
    /// Waits briefly for the addresses of `name`. An IP address is used as it is.
    pub(super) async fn new(name: String, listen: SocketAddr) -> OwnAddress {
        let _ = timeout(FIRST_LOOKUP_TIMEOUT, Resolver::shared().resolve(&name)).await;
        let choice = Choice::of(name.parse().unwrap_or(listen));
        let mut own_address = OwnAddress {
            name,
            listen,
            source: None,
            choice,
            held_until: Instant::now(),
            next_hold: Duration::ZERO,
            started_at: Instant::now(),
            reviewed_at: Instant::now(),
        };
        own_address.review();
        own_address
    }

    pub(super) fn choice(&self) -> Choice {
        self.choice
    }

    /// Records that there may be a peer at `peer`. Returns whether that has revealed the local
    /// address, in which case a [`review`](OwnAddress::review) is due.
    pub(super) fn record_peer(&mut self, peer: SocketAddr) -> bool {
        let is_known = |source: IpAddr| !source.is_loopback() || peer.ip().is_loopback();
        if self.source.is_some_and(is_known) || !serves_family(self.listen, peer.ip()) {
            return false;
        }
        self.source = source_towards(peer);
        self.source.is_some()
    }

    /// Runs the periodic [`review`](OwnAddress::review) if it is due.
    pub(super) fn tick(&mut self) {
        if self.started_at.elapsed() < STARTUP_PERIOD
            || self.reviewed_at.elapsed() >= LATER_REVIEW_INTERVAL
        {
            self.review();
        }
    }

    /// Chooses the addresses again, by the latest answer of the name server.
    pub(super) fn review(&mut self) {
        self.reviewed_at = Instant::now();
        let current = self.choice.address;
        if self.name.parse::<SocketAddr>().is_ok()
            || self.choice.is_verified && is_local(current.ip())
        {
            return;
        }
        self.source = self.source.filter(|source| is_local(*source));
        let evidence = Evidence {
            listen: self.listen,
            answer: &Resolver::shared().latest_answer(&self.name),
            source: self.source,
            is_local: &is_local,
        };
        let choice = evidence.choose(current);
        if choice.address != current {
            if Instant::now() < self.held_until && !choice.is_verified {
                return;
            }
            self.held_until = Instant::now() + self.next_hold;
            self.next_hold = (self.next_hold * 2).clamp(FIRST_HOLD, MAX_HOLD);
        }
        self.choice = choice;
    }
}

/// Returns whether `ip` is an address of this host.
pub(crate) fn is_local(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

/// Returns the address from which this host sends to `peer`. Connecting a UDP socket sends nothing.
fn source_towards(peer: SocketAddr) -> Option<IpAddr> {
    let any = match peer {
        SocketAddr::V4(_) => IpAddr::from(Ipv4Addr::UNSPECIFIED),
        SocketAddr::V6(_) => IpAddr::from(Ipv6Addr::UNSPECIFIED),
    };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(canonical(socket.local_addr().ok()?).ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "10.0.0.1:1";
    const OWN_V6: &str = "[fd00::1]:1";
    const OTHER: &str = "10.0.0.9:1";
    const LOOPBACK: &str = "127.0.1.1:1";

    fn parse(text: &str) -> SocketAddr {
        text.parse().unwrap()
    }

    /// Returns the published addresses of a node whose current address is [`OWN`].
    fn choose(listen: &str, answer: &[&str], source: Option<&str>) -> Vec<String> {
        let answer: Vec<SocketAddr> = answer.iter().copied().map(parse).collect();
        let evidence = Evidence {
            listen: parse(listen),
            answer: &answer,
            source: source.map(|source| parse(source).ip()),
            is_local: &|ip| ip != parse(OTHER).ip(),
        };
        let choice = evidence.choose(parse(OWN));
        let addresses = [choice.address].into_iter().chain(choice.local);
        addresses.map(|address| address.to_string()).collect()
    }

    #[test]
    fn local_address_stands_in_for_a_late_record() {
        assert_eq!(choose("0.0.0.0:1", &[], Some(OWN)), [OWN]);
        assert_eq!(choose("[::]:1", &[], Some(OWN_V6)), [OWN_V6]);
        assert_eq!(choose(OWN, &[], None), [OWN]);
    }

    #[test]
    fn address_of_another_host_is_published_with_the_local_one() {
        assert_eq!(choose("[::]:1", &[OTHER], Some(OWN)), [OTHER, OWN]);
        assert_eq!(choose(OWN, &[OTHER], None), [OTHER, OWN]);
        assert_eq!(choose("[::]:1", &[OTHER, OWN_V6], Some(OWN)), [OWN_V6]);
    }

    #[test]
    fn address_must_reach_the_listener_from_the_peers() {
        assert_eq!(choose("0.0.0.0:1", &[OWN_V6, OTHER], None), [OTHER]);
        assert_eq!(choose("0.0.0.0:1", &[LOOPBACK], Some(OWN)), [OWN]);
        assert_eq!(choose("0.0.0.0:1", &[LOOPBACK], Some(LOOPBACK)), [LOOPBACK]);
    }

    #[test]
    fn order_of_the_answer_does_not_change_the_address() {
        assert_eq!(choose("[::]:1", &[OWN_V6, OWN], None), [OWN]);
    }
}
