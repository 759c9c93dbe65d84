//! A relay in front of a node's peer port, which can drop incoming TCP while UDP still passes.
//! It can also delay, limit or drop only the connections of a primary or a standby.

use std::collections::btree_map::{BTreeMap, Entry};
use std::io::{ErrorKind, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use parking_lot::Mutex;

use crate::processes::free_ports;

/// Interval at which the threads check whether the relay has been dropped.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The name that the other site has in the first message of its handshake.
const OTHER_SITE: &[u8] = b"standby";

/// A relay from a free local port to a node's peer port. The node must advertise
/// [`Firewall::address`].
pub struct Firewall {
    /// The address on which the relay listens.
    pub address: SocketAddr,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    drops_tcp: AtomicBool,
    is_site_cut: AtomicBool,
    site_delay: Mutex<Duration>,
    /// The time that each byte occupies the link of the other site.
    site_byte_time: Mutex<Duration>,
    is_closed: AtomicBool,
}

impl Firewall {
    /// Starts relaying TCP and UDP to the local port `target`.
    pub fn before(target: u16) -> Result<Firewall> {
        let [port, ..] = free_ports()?;
        let [address, target] = [port, target].map(|it| (Ipv4Addr::LOCALHOST, it).into());
        let state = Arc::<State>::default();
        let (listener, shared) = (TcpListener::bind(address)?, state.clone());
        thread::spawn(move || relay_connections(&listener, target, &shared));
        let (socket, shared) = (UdpSocket::bind(address)?, state.clone());
        thread::spawn(move || relay_datagrams(&socket, target, &shared));
        Ok(Firewall { address, state })
    }

    /// Delays each direction of the other site's connections.
    pub fn delay_other_site(&self, delay: Duration) {
        *self.state.site_delay.lock() = delay;
    }

    /// Limits each direction of each of the other site's connections. The excess is queued.
    pub fn limit_other_site(&self, bytes_per_s: u32) {
        *self.state.site_byte_time.lock() = Duration::from_secs(1) / bytes_per_s;
    }

    /// Like [`Firewall::drop_tcp`], for the other site's connections.
    pub fn cut_other_site(&self, is_cut: bool) {
        self.state.is_site_cut.store(is_cut, Ordering::Relaxed);
    }

    /// Starts or stops discarding all data of the connections to the node.
    pub fn drop_tcp(&self, drops: bool) {
        self.state.drops_tcp.store(drops, Ordering::Relaxed);
    }
}

impl Drop for Firewall {
    fn drop(&mut self) {
        self.state.is_closed.store(true, Ordering::Relaxed);
        // Wakes the thread that accepts connections.
        drop(TcpStream::connect(self.address));
    }
}

fn relay_connections(listener: &TcpListener, target: SocketAddr, state: &Arc<State>) {
    for client in listener.incoming().flatten() {
        if state.is_closed.load(Ordering::Relaxed) {
            return;
        }
        let Ok(server) = TcpStream::connect(target) else {
            continue;
        };
        let state = state.clone();
        thread::spawn(move || {
            let mut hello = [0; 512];
            let _ = client.peek(&mut hello);
            let is_site = hello.windows(OTHER_SITE.len()).any(|it| it == OTHER_SITE);
            thread::scope(|scope| {
                for (from, to) in [(&client, &server), (&server, &client)] {
                    let (sender, receiver) = mpsc::sync_channel(256);
                    scope.spawn(|| read_chunks(from, sender, &state, is_site));
                    scope.spawn(|| write_chunks(receiver, to));
                }
            });
        });
    }
}

/// Data, with the time at which it is due.
type Chunk = (Instant, Vec<u8>);

/// Reads one direction of a connection. It is closed instead of being resumed after a gap.
fn read_chunks(mut from: &TcpStream, to: mpsc::SyncSender<Chunk>, state: &State, is_site: bool) {
    let (mut buffer, mut has_gap) = ([0; 16 << 10], false);
    let mut busy_until = Instant::now();
    while let Ok(length @ 1..) = from.read(&mut buffer) {
        busy_until = busy_until.max(Instant::now());
        let mut due = busy_until;
        if is_site {
            busy_until += *state.site_byte_time.lock() * length as u32;
            due = busy_until + *state.site_delay.lock();
        }
        if state.drops_tcp.load(Ordering::Relaxed)
            || is_site && state.is_site_cut.load(Ordering::Relaxed)
        {
            has_gap = true;
        } else if has_gap || to.send((due, buffer[..length].to_vec())).is_err() {
            break;
        }
    }
}

fn write_chunks(from: mpsc::Receiver<Chunk>, mut to: &TcpStream) {
    let _ = to.set_nodelay(true);
    for (due, data) in from {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        if to.write_all(&data).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Both);
}

/// Relays each sender's datagrams through a socket of its own, on which the replies arrive.
fn relay_datagrams(front: &UdpSocket, target: SocketAddr, state: &Arc<State>) -> Result<()> {
    let mut sockets = BTreeMap::<SocketAddr, UdpSocket>::new();
    receive(front, state, |datagram, sender| {
        if let Entry::Vacant(entry) = sockets.entry(sender) {
            let back = entry.insert(UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?);
            let (back, front, state) = (back.try_clone()?, front.try_clone()?, state.clone());
            let reply = move |datagram: &[u8], _| {
                let _ = front.send_to(datagram, sender);
                Ok(())
            };
            thread::spawn(move || receive(&back, &state, reply));
        }
        // The node may not listen yet.
        let _ = sockets[&sender].send_to(datagram, target);
        Ok(())
    })
}

/// Passes each datagram and its sender to `handle`, until the relay is dropped.
fn receive(
    socket: &UdpSocket,
    state: &State,
    mut handle: impl FnMut(&[u8], SocketAddr) -> Result<()>,
) -> Result<()> {
    let mut buffer = vec![0; 64 << 10];
    socket.set_read_timeout(Some(POLL_INTERVAL))?;
    while !state.is_closed.load(Ordering::Relaxed) {
        match socket.recv_from(&mut buffer) {
            Ok((length, sender)) => handle(&buffer[..length], sender)?,
            Err(error)
                if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::Interrupted) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}
