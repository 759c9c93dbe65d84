//! A bridge with one network namespace per node, and the faults that can be injected there.
//!
//! Clients run in the bridge's namespace and can always reach every node. Packets are dropped on
//! input, because dropping them on output would report an error to the sender.

use std::net::Ipv4Addr;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::sandbox::Sandbox;

/// The network of one cluster. Nodes are identified by their index.
pub struct Network {
    size: usize,
}

/// Runs a command line without quoting, and returns its standard output.
pub(super) fn run(line: &str) -> Result<String> {
    let mut words = line.split_whitespace();
    let program = words.next().context("empty command")?;
    let output = Command::new(program).args(words).output();
    let output = output.with_context(|| format!("failed to run {program}"))?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`{line}` failed: {error}");
    Ok(String::from_utf8(output.stdout)?)
}

/// Returns the name of a node's namespace.
pub fn namespace(node: usize) -> String {
    format!("rkv-ct-{node}")
}

/// Returns a node's address, which is in the range reserved for documentation.
pub fn address(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(192, 0, 2, 1 + node as u8)
}

fn nft(node: usize, command: &str) -> Result<()> {
    run(&format!("ip netns exec {} nft {command}", namespace(node))).map(drop)
}

impl Network {
    /// Creates the bridge and `size` namespaces.
    pub fn create(_: &Sandbox, size: usize) -> Result<Network> {
        // Dropping `self` removes the bridge and whatever was created below.
        let network = Network { size };
        run("ip link set lo up")?;
        run("ip link add bridge0 up type bridge")?;
        run("ip address add 192.0.2.254/24 dev bridge0")?;
        for node in 0..size {
            let (name, address) = (namespace(node), address(node));
            run(&format!("ip netns add {name}"))?;
            run(&format!(
                "ip link add port{node} type veth peer name eth0 netns {name}"
            ))?;
            run(&format!("ip link set port{node} master bridge0 up"))?;
            run(&format!("ip -n {name} address add {address}/24 dev eth0"))?;
            run(&format!("ip -n {name} link set eth0 up"))?;
            run(&format!("ip -n {name} link set lo up"))?;
            nft(
                node,
                "add table ip faults ; add chain ip faults input { type filter hook input priority 0 ; }",
            )?;
        }
        Ok(network)
    }

    /// Drops all packets from `from` to `to`.
    pub fn cut_one_way(&self, from: usize, to: usize) -> Result<()> {
        nft(
            to,
            &format!("add rule ip faults input ip saddr {} drop", address(from)),
        )
    }

    /// Drops all packets between two nodes.
    pub fn cut_pair(&self, a: usize, b: usize) -> Result<()> {
        self.cut_one_way(a, b)?;
        self.cut_one_way(b, a)
    }

    /// Drops all packets between `side` and the other nodes.
    pub fn isolate(&self, side: &[usize]) -> Result<()> {
        for other in (0..self.size).filter(|node| !side.contains(node)) {
            side.iter()
                .try_for_each(|node| self.cut_pair(*node, other))?;
        }
        Ok(())
    }

    /// Drops all packets to one port of `node`. `protocol` is `tcp` or `udp`.
    pub fn cut_port(&self, node: usize, protocol: &str, port: u16) -> Result<()> {
        nft(
            node,
            &format!("add rule ip faults input {protocol} dport {port} drop"),
        )
    }

    /// Drops all IP fragments, as many firewalls do. [`Network::heal`] does not undo this.
    pub fn drop_fragments(&self) -> Result<()> {
        // The input hook sees only reassembled packets.
        let commands = "add chain ip faults early { type filter hook prerouting priority -450 ; } ; \
            add rule ip faults early ip frag-off & 0x3fff != 0 drop";
        (0..self.size).try_for_each(|node| nft(node, commands))
    }

    /// Removes all packet filters. Bandwidth limits stay.
    pub fn heal(&self) -> Result<()> {
        (0..self.size).try_for_each(|node| nft(node, "flush chain ip faults input"))
    }

    /// Limits the traffic to `node`, from nodes and clients alike.
    pub fn limit_bandwidth(&self, node: usize, mbit_per_s: u32) -> Result<()> {
        let limit = format!("rate {mbit_per_s}mbit burst 32kb latency 100ms");
        run(&format!("tc qdisc add dev port{node} root tbf {limit}")).map(drop)
    }

    /// Returns the bytes delivered to `node` since its bandwidth was limited, including headers.
    pub fn delivered_bytes(&self, node: usize) -> Result<u64> {
        let statistics = run(&format!("tc -s -j qdisc show dev port{node}"))?;
        let statistics: Value = serde_json::from_str(&statistics)?;
        statistics[0]["bytes"]
            .as_u64()
            .context("tc reports no byte count")
    }
}

impl Drop for Network {
    /// Frees the names for the next cluster in this sandbox.
    fn drop(&mut self) {
        for node in 0..self.size {
            let _ = run(&format!("ip link delete port{node}"));
            let _ = run(&format!("ip netns delete {}", namespace(node)));
        }
        let _ = run("ip link delete bridge0");
    }
}
