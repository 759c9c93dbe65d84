//! Secrets and certificates that are replaced one node at a time.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
use rkv_ct::transient::expect_once_served;

use super::*;

/// The primary and secondary secret after each step of a rotation.
pub(super) const ROTATION: [(&str, Option<&str>); 3] =
    [("old", Some("new")), ("new", Some("old")), ("new", None)];

/// Returns the lines that set `key`, such as `cluster.secret`, and its secondary.
pub(super) fn secret_lines(key: &str, (primary, secondary): (&str, Option<&str>)) -> String {
    let secondary_key = key.replace('.', ".secondary_");
    let secondary = secondary.map(|it| format!("{secondary_key} = '{it}'\n"));
    format!("{key} = '{primary}'\n{}", secondary.unwrap_or_default())
}

struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    fn new(name: &str) -> Result<Authority> {
        let mut params = CertificateParams::default();
        params.distinguished_name.push(DnType::CommonName, name);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate()?;
        let pem = params.self_signed(&key)?.pem();
        let issuer = Issuer::new(params, key);
        Ok(Authority { issuer, pem })
    }

    /// Gives `node` a new certificate for `host`.
    fn issue(&self, node: &Node, host: &str) -> Result<()> {
        let key = KeyPair::generate()?;
        let params = CertificateParams::new([host.to_owned()])?;
        let certificate = params.signed_by(&key, &self.issuer)?;
        std::fs::write(file_of(node, "key"), key.serialize_pem())?;
        Ok(std::fs::write(file_of(node, "pem"), certificate.pem())?)
    }
}

fn trust(node: &Node, authorities: &[&Authority]) -> Result<()> {
    let pem: String = authorities.iter().map(|it| it.pem.as_str()).collect();
    Ok(std::fs::write(file_of(node, "ca"), pem)?)
}

/// Starts a cluster whose nodes require TLS of each other, and have the secret `old`.
fn start_with_tls(count: usize, authority: &Authority) -> Result<Processes> {
    let cluster = start(count, |node| {
        for (key, extension) in [("cert", "pem"), ("key", "key"), ("ca", "ca")] {
            let path = file_of(node, extension);
            node.sets.push(format!("tls.{key}_file={}", path.display()));
        }
        let modes = ["peer=required", "auth_clients=yes", "redis=off", "http=off"];
        node.sets.extend(modes.map(|mode| format!("tls.{mode}")));
        trust(node, &[authority])?;
        authority.issue(node, "127.0.0.1")?;
        configure(node, &secret_lines("cluster.secret", ("old", None)))
    })?;
    cluster.join()?;
    Ok(cluster)
}

/// Writes and reads through `node` in both kinds of keyspace until `stop`, or the first error.
fn run_load(node: &Node, rounds: &AtomicU64, stop: &AtomicBool) -> Result<()> {
    let mut databases = [node.database(0)?, node.database(1)?];
    while !stop.load(Ordering::Relaxed) {
        let round = rounds.load(Ordering::Relaxed);
        let key = format!("{}:{}", node.name, round % 100);
        for redis in &mut databases {
            let reply = request(redis, &format!("SET {key} {round}"))?;
            ensure!(reply == "OK", "{}: {reply}", node.name);
            let reply = request(redis, &format!("GET {key}"))?;
            ensure!(reply == round.to_string(), "{}: {reply}", node.name);
        }
        rounds.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

/// Calls `change` with each step and node. Every node serves requests between any two calls.
fn roll_under_load(
    cluster: &Processes,
    steps: usize,
    change: impl Fn(usize, &Node) -> Result<()>,
) -> Result<()> {
    for node in &cluster.nodes {
        expect_once_served("OK", || node.database(1)?.call(&["SET", "first", "1"]))?;
    }
    let stop = AtomicBool::new(false);
    let rounds: Vec<AtomicU64> = cluster.nodes.iter().map(|_| AtomicU64::new(0)).collect();
    std::thread::scope(|scope| {
        let stop = &stop;
        let loads: Vec<_> = (cluster.nodes.iter().zip(&rounds))
            .map(|(node, rounds)| scope.spawn(move || run_load(node, rounds, stop)))
            .collect();
        let await_progress = || {
            rounds.iter().zip(&loads).try_for_each(|(rounds, load)| {
                let goal = rounds.load(Ordering::Relaxed) + 3;
                eventually("the load to continue", || {
                    load.is_finished() || rounds.load(Ordering::Relaxed) >= goal
                })
            })
        };
        let changed = (0..steps).try_for_each(|step| {
            let change_node = |node| change(step, node).and_then(|()| await_progress());
            cluster.nodes.iter().try_for_each(change_node)
        });
        stop.store(true, Ordering::Relaxed);
        for load in loads {
            load.join().expect("the load does not panic")?;
        }
        changed
    })
}

#[test]
fn cluster_secret_and_ca_are_replaced_under_load_without_a_failed_request() -> Result<()> {
    let (old, new) = (Authority::new("old")?, Authority::new("new")?);
    let mut cluster = start_with_tls(3, &old)?;
    // The nodes reconnect when the secret is swapped. Some have the new certificate by then.
    roll_under_load(&cluster, ROTATION.len(), |step, node| {
        match step {
            0 => trust(node, &[&old, &new])?,
            1 => new.issue(node, "127.0.0.1")?,
            _ => trust(node, &[&new])?,
        }
        reload(node, &secret_lines("cluster.secret", ROTATION[step])).map(drop)
    })?;
    for node in &cluster.nodes {
        let log = std::fs::read_to_string(node.log())?;
        ensure!(
            !log.contains("connection lost"),
            "{} lost a connection",
            node.name
        );
    }

    let mut outsider = cluster.unstarted("outsider")?;
    outsider.sets = cluster.nodes[0].sets.clone();
    outsider.secret = Some("old".to_owned());
    outsider.start()?;
    let (_, refusal) = outsider.cli_raw(&["cluster", "join", &cluster.nodes[1].peer_address()])?;
    ensure!(refusal.to_string().contains("secrets differ"), "{refusal}");

    // A node that has only ever seen the new files joins the running ones.
    cluster.nodes[2].stop()?;
    cluster.nodes[2].start()?;
    cluster.settle()?;
    expect_once_served("1", || {
        cluster.nodes[2].database(1)?.call(&["GET", "first"])
    })
}

#[test]
fn renewal_with_the_wrong_name_or_ca_raises_an_alarm_and_is_not_used() -> Result<()> {
    let (ours, other) = (Authority::new("ours")?, Authority::new("other")?);
    let mut cluster = start_with_tls(3, &ours)?;
    ours.issue(&cluster.nodes[0], "elsewhere.test")?;
    other.issue(&cluster.nodes[1], "127.0.0.1")?;
    let status = |node: &Node| node.cli(&["status"]).unwrap_or_default().to_string();
    for words in [
        "is for elsewhere.test, not 127.0.0.1",
        "signed by no authority",
    ] {
        eventually(words, || status(&cluster.nodes[2]).contains(words))?;
    }
    ensure!(
        cluster.nodes[0]
            .metrics()?
            .contains("cause=\"certificate\"} 1")
    );

    cluster.nodes[2].stop()?;
    cluster.nodes[2].start()?;
    expect_once_served("OK", || {
        cluster.nodes[2].database(1)?.call(&["SET", "a", "1"])
    })?;
    for node in &cluster.nodes[..2] {
        ours.issue(node, "127.0.0.1")?;
    }
    eventually("the alarms to end", || {
        let status = status(&cluster.nodes[0]);
        status.contains("node2") && !status.contains("would reject")
    })
}

#[test]
fn secrets_of_clients_are_rotated_and_then_no_longer_authenticate() -> Result<()> {
    let lines = |secrets| {
        let keys = ["cluster.client_secret", "redis.password", "http.token"];
        keys.map(|key| secret_lines(key, secrets)).concat()
    };
    let cluster = start(1, |node| configure(node, &lines(("old", None))))?;
    let (node, runtime) = (&cluster.nodes[0], Runtime::new()?);
    let token_file = file_of(node, "token").display().to_string();
    let mut token = "old";
    for secrets in ROTATION {
        configure(node, &lines(secrets))?;
        std::fs::write(&token_file, token)?;
        node.cli(&["--token-file", &token_file, "config", "reload"])?;
        token = secrets.0;
        for (secret, is_valid) in [
            ("new", true),
            ("old", secrets.1.is_some()),
            ("other", false),
        ] {
            let builder = || Client::builder().seeds([node.peer_address()]);
            let accepted = [
                runtime.block_on(builder().secret(secret).build()).is_ok(),
                runtime
                    .block_on(builder().user("default", secret).build())
                    .is_ok(),
                request(&mut node.redis()?, &format!("AUTH {secret}"))? == "OK",
                read_status(send_token(node, secret)?)? == 200,
            ];
            ensure!(
                accepted == [is_valid; 4],
                "{secret} with {secrets:?}: {accepted:?}"
            );
        }
        std::fs::write(&token_file, token)?;
        let status = node.cli(&["--token-file", &token_file, "status"])?;
        let has_reminder = status
            .to_string()
            .contains("http.secondary_token is also accepted");
        ensure!(has_reminder == secrets.1.is_some(), "{status}");
    }
    Ok(())
}

#[test]
fn standby_keeps_following_while_its_secret_is_rotated() -> Result<()> {
    let lines = |secrets| secret_lines("cluster.standby_secret", secrets);
    let start_site = || start(1, |node| configure(node, &lines(("old", None))));
    let sites = [start_site()?, start_site()?];
    let [primary, standby] = sites.each_ref().map(|site| &site.nodes[0]);
    expect_once_served("OK", || primary.database(1)?.call(&["SET", "step", "none"]))?;
    standby.cli(&["standby", "follow", &primary.peer_address()])?;
    for secrets in ROTATION {
        for node in [primary, standby] {
            reload(node, &lines(secrets))?;
        }
        let step = format!("{secrets:?}");
        expect_once_served("OK", || primary.database(1)?.call(&["SET", "step", &step]))?;
        eventually("the standby to have the write", || {
            let reply = standby
                .database(1)
                .and_then(|mut it| request(&mut it, "GET step"));
            reply.is_ok_and(|reply| reply == step)
        })?;
    }
    Ok(())
}
