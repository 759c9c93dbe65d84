//! Runs a test again in new network, mount and PID namespaces.
//!
//! The sandbox has a private `/run`, so the names of its node namespaces cannot collide with those
//! of the host or of another run. When the test exits or is killed, the kernel kills every process
//! in the sandbox and destroys its namespaces. There is nothing to clean up.

use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};

use super::network::run;

/// Set in the environment of the sandboxed process.
const INSIDE: &str = "RKV_CT_SANDBOX";
/// The password, token and secrets that listeners need off loopback.
pub(super) const SECRET: &str = "only-valid-inside-the-sandbox";
const SECRET_VARIABLES: [&str; 5] = [
    "RKV_CLUSTER__SECRET",
    "RKV_CLUSTER__CLIENT_SECRET",
    "RKV_REDIS__PASSWORD",
    "RKV_HTTP__TOKEN",
    "RKV_TOKEN",
];
const REQUIREMENTS: &str = "the real-network suite cannot run here: it needs Linux, root with \
    CAP_SYS_ADMIN and CAP_NET_ADMIN, util-linux, iproute2 and nftables";

/// Proof that this process runs in a sandbox and may change its network.
pub struct Sandbox(());

/// Runs `test` in a sandbox, by executing the calling `#[test]` again in a child process.
///
/// Fails if the test fails, or with a list of requirements if this host cannot run it.
pub fn enter(test: impl FnOnce(&Sandbox) -> Result<()>) -> Result<()> {
    if std::env::var_os(INSIDE).is_some() && std::process::id() == 1 {
        run("mount -t tmpfs tmpfs /run")?;
        return test(&Sandbox(()));
    }
    check_requirements().context(REQUIREMENTS)?;
    let thread = std::thread::current();
    let name = thread.name().context("not called on a test's thread")?;
    let mut command = unshared();
    command.arg(std::env::current_exe()?);
    command.args([name, "--exact", "--include-ignored", "--nocapture"]);
    command.env(INSIDE, "1");
    command.envs(SECRET_VARIABLES.map(|variable| (variable, SECRET)));
    // No proxy is reachable from the sandbox.
    for variable in ["ALL_PROXY", "HTTP_PROXY", "HTTPS_PROXY"] {
        command
            .env_remove(variable)
            .env_remove(variable.to_lowercase());
    }
    let output = command.stderr(Stdio::inherit()).output()?;
    let report = String::from_utf8_lossy(&output.stdout);
    let has_passed = output.status.success() && report.contains(" 1 passed");
    ensure!(has_passed, "{name} failed in its sandbox; see above");
    Ok(())
}

fn unshared() -> Command {
    let mut command = Command::new("setpriv");
    command.args([
        "--pdeathsig",
        "KILL",
        "unshare",
        "--net",
        "--mount",
        "--pid",
    ]);
    command.args(["--fork", "--kill-child", "--mount-proc"]);
    command
}

fn check_requirements() -> Result<()> {
    let script = "ip link add v0 type veth peer name v1 && ip link add br0 type bridge \
        && nft add table ip t && tc qdisc add dev v0 root tbf rate 1mbit burst 32kb latency 1ms";
    let output = unshared().args(["sh", "-c", script]).output();
    let output = output.context("failed to run setpriv")?;
    let error = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{}", error.trim());
    Ok(())
}
