//! The installation page, and what a client sees while a node's disk is replaced.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use rkv_ct::processes::{Processes, Redis, Reply, eventually, free_ports};
use rkv_ct::transient::expect_once_served;
use rkv_ct::tutorial::Shell;
use rkv_storage::stall_factor;

const PAGE: &str = include_str!("../../../rel/README.md");
const SERVICE: &str = include_str!("../../../rel/debian/rkv.service");

/// The page's ports for Redis, peers and HTTP.
const PORTS: [u16; 3] = [6379, 7379, 8098];

/// A node's Redis listener.
#[derive(Clone)]
struct Endpoint {
    port: u16,
    password: Option<String>,
}

impl Endpoint {
    /// Sends a command on a new connection.
    fn call(&self, database: &str, command: &str) -> Result<Reply> {
        let mut redis = Redis::connect(self.port)?;
        if let Some(password) = &self.password {
            redis.call(&["AUTH", password])?;
        }
        match redis.call(&["SELECT", database])? {
            error @ Reply::Error(_) => Ok(error),
            _ => redis.call(&Vec::from_iter(command.split(' '))),
        }
    }
}

/// A client that keeps trying to write a key, and to take the lock that another client holds.
struct ReconnectingClient {
    is_stopped: Arc<AtomicBool>,
    was_rejected: Arc<AtomicBool>,
    /// Returns the first command that was acknowledged.
    thread: JoinHandle<Option<&'static str>>,
}

impl ReconnectingClient {
    fn start(endpoint: Endpoint) -> ReconnectingClient {
        let is_stopped = Arc::new(AtomicBool::new(false));
        let was_rejected = Arc::new(AtomicBool::new(false));
        let (stop, rejection) = (Arc::downgrade(&is_stopped), was_rejected.clone());
        let thread = std::thread::spawn(move || {
            while !stop.upgrade()?.load(Ordering::Relaxed) {
                for (database, command) in [("0", "SET key lost"), ("1", "SET lock thief NX")] {
                    match endpoint.call(database, command) {
                        Ok(Reply::Error(_)) => rejection.store(true, Ordering::Relaxed),
                        Ok(_) => return Some(command),
                        Err(_) => {}
                    }
                }
                std::thread::sleep(Duration::from_millis(5));
            }
            None
        });
        ReconnectingClient {
            is_stopped,
            was_rejected,
            thread,
        }
    }

    /// Waits until the node has replied, and fails if it has executed any command.
    fn expect_only_rejections(self) -> Result<()> {
        eventually("the node replies", || {
            self.was_rejected.load(Ordering::Relaxed) || self.thread.is_finished()
        })?;
        self.is_stopped.store(true, Ordering::Relaxed);
        let executed = (self.thread.join()).map_err(|_| anyhow!("the client has panicked"))?;
        ensure!(executed.is_none(), "the empty node executed {executed:?}");
        Ok(())
    }
}

fn write_key_and_lock(endpoint: &Endpoint) -> Result<()> {
    expect_once_served("OK", || endpoint.call("0", "SET key value"))?;
    expect_once_served("OK", || endpoint.call("1", "SET lock owner"))
}

fn expect_key_and_lock(endpoint: &Endpoint) -> Result<()> {
    expect_once_served("value", || endpoint.call("0", "GET key"))?;
    expect_once_served("owner", || endpoint.call("1", "GET lock"))
}

/// Returns the `N` indented blocks of a section of the page.
fn blocks<const N: usize>(title: &str) -> Result<[String; N]> {
    let mut sections = PAGE.split("\n## ");
    let section = sections.find_map(|section| section.strip_prefix(title));
    let paragraphs = section.context("the section is missing")?.split("\n\n");
    let blocks = paragraphs.filter(|paragraph| paragraph.starts_with("    "));
    let blocks = blocks.map(|block| Vec::from_iter(block.lines().map(str::trim)).join("\n"));
    (Vec::from_iter(blocks).try_into()).map_err(|found| anyhow!("{title} has {found:#?}"))
}

/// One of the page's machines: a shell, with a directory in place of `/etc` and `/var`.
struct Host {
    shell: Shell,
    /// The ports of all hosts, which replace the page's addresses.
    ports: [[u16; 3]; 3],
}

impl Host {
    /// Starts a host, with a `systemctl` that runs the service's command.
    fn start(name: &str, ports: [[u16; 3]; 3]) -> Result<Host> {
        let shell = Shell::start()?;
        let mut host = Host { shell, ports };
        let mut lines = SERVICE.lines();
        let command = lines.find_map(|line| line.strip_prefix("ExecStart=/usr/bin/"));
        let command = command.context("the service has no command")?;
        host.run(&format!(
            "systemctl() {{ RKV_NODE__NAME={name} {command} &>>log & node=$!; }}"
        ))?;
        Ok(host)
    }

    fn localise(&self, text: &str) -> String {
        let root = self.shell.directory().display();
        let mut text = text
            .replace("/etc/rkv", &format!("{root}/etc"))
            .replace("/var/lib/rkv", &format!("{root}/data"))
            .replace("-g rkv", "-g $(id -g)");
        for (index, ports) in self.ports.iter().enumerate() {
            for (documented, port) in PORTS.iter().zip(ports) {
                let address = format!("10.0.0.{}:{documented}", index + 1);
                text = text.replace(&address, &format!("127.0.0.1:{port}"));
            }
        }
        assert!(!text.contains("10.0.0."), "not on loopback: {text}");
        text
    }

    /// Runs each line, and returns the output of the last. Fails unless all succeed.
    fn run(&mut self, commands: &str) -> Result<String> {
        let commands = self.localise(commands);
        (commands.lines()).try_fold(String::new(), |_, line| self.shell.output_of(line))
    }

    fn await_output(&mut self, command: &str, text: &str) -> Result<()> {
        eventually(&format!("`{command}` prints {text:?}"), || {
            self.run(command).is_ok_and(|output| output.contains(text))
        })
    }
}

#[test]
fn commands_of_the_page_install_a_cluster_and_replace_a_disk() -> Result<()> {
    let [secrets, config, check, enable, wait] = blocks("Three machines")?;
    let [start, commit] = blocks("Replace a disk")?;
    let ports = [free_ports()?, free_ports()?, free_ports()?];
    let mut hosts = Vec::new();
    for name in ["db1", "db2", "db3"] {
        hosts.push(Host::start(name, ports)?);
    }
    hosts[0].run(&secrets)?;
    let copy = format!("cp -a {} /etc/rkv", hosts[0].localise("/etc/rkv"));
    for host in &mut hosts[1..] {
        host.run(&copy)?;
    }
    let (common, listen) = config.split_once("[listen]").context("no [listen]")?;
    for (index, host) in hosts.iter_mut().enumerate() {
        let listen = listen.replace("10.0.0.1", &format!("10.0.0.{}", index + 1));
        let config = host.localise(&format!("{common}[listen]{listen}"));
        fs::write(host.localise("/etc/rkv/rkv.toml"), config)?;
        host.run(&check)?;
        host.run(&enable)?;
        host.await_output("cat log", "ready redis=")?;
    }
    hosts[0].run(&wait)?;
    let password = hosts[0].run("cat /etc/rkv/redis-secret")?;
    let endpoint = Endpoint {
        port: ports[2][0],
        password: Some(password.trim().to_owned()),
    };
    write_key_and_lock(&endpoint)?;
    hosts[0].run(&wait)?;

    hosts[2].run("kill -9 $node && rm -r /var/lib/rkv")?;
    let client = ReconnectingClient::start(endpoint.clone());
    hosts[2].run(&start)?;
    hosts[0].await_output("rkv status", "has staged its rejoin")?;
    client.expect_only_rejections()?;
    hosts[0].run(&commit)?;
    expect_key_and_lock(&endpoint)
}

#[test]
fn empty_node_without_seeds_does_not_serve_in_place_of_a_member() -> Result<()> {
    for name in ["node3", "successor"] {
        let mut cluster = Processes::cluster(3, "memory")?;
        let mut empty = cluster.nodes.pop().context("three nodes")?;
        let member = &cluster.nodes[0];
        let endpoint = Endpoint {
            port: empty.redis,
            password: None,
        };
        write_key_and_lock(&endpoint)?;
        member.cli(&["cluster", "wait"])?;

        empty.kill()?;
        empty.wipe()?;
        empty.name = name.to_owned();
        empty.plan_fault();
        // Production timings, but with a long listening period for a busy host.
        empty.environment = vec![(stall_factor::VARIABLE.to_owned(), "1".to_owned())];
        empty.sets = vec!["cluster.gossip_interval_ms=500".to_owned()];
        let client = ReconnectingClient::start(endpoint.clone());
        empty.start()?;
        let join = format!("rkv cluster join {}", member.peer_address());
        let advice = eventually("a member advises the join", || {
            let status = member.cli(&["status"]).unwrap_or_default();
            status["troubles"].to_string().contains(&join)
        });
        client.expect_only_rejections()?;
        advice?;
        let status = empty.cli(&["status"])?;
        ensure!(
            status["troubles"][0]["cause"] == "other_cluster",
            "{status}"
        );

        empty.cli(&["cluster", "join", &member.peer_address()])?;
        if name != "node3" {
            member.cli(&["cluster", "replace", "node3", name, "--force"])?;
        }
        member.cli(&["cluster", "commit"])?;
        expect_key_and_lock(&endpoint)?;
    }
    Ok(())
}
