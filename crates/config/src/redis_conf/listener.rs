//! Converts the directives for addresses, TLS and the Unix socket.

use super::converter::Converter;
use super::syntax::Directive;
use crate::keys::OFF;
use crate::listener_auth::{is_loopback, is_unspecified};

const DEFAULT_PORT: u16 = 6379;
const LOOPBACK: &str = "127.0.0.1";

/// From where clients may connect.
#[derive(Clone, Copy)]
pub(super) enum Reach {
    AnyHost,
    /// Only from this host, for the given reason.
    Loopback(&'static str),
}

pub(super) fn convert(converter: &mut Converter, reach: Reach) -> Result<(), String> {
    unix_socket(converter)?;
    let plain_port = converter.parse("port", Directive::port)?;
    let plain_port = plain_port.unwrap_or(DEFAULT_PORT);
    let tls_port = converter.parse("tls-port", Directive::port)?.unwrap_or(0);
    if tls_port != 0 {
        tls(converter, plain_port)?;
    }
    let hosts = converter.take("bind");
    let has_host = hosts.as_ref().is_none_or(|it| it.args != [b""]);
    let Some(port) = [tls_port, plain_port]
        .into_iter()
        .find(|it| *it != 0 && has_host)
    else {
        converter.set("listen.redis", OFF);
        converter.add_note("as with `port 0`, Redis clients can connect only to a Unix socket");
        return Ok(());
    };
    let address = bind(converter, hosts, port, reach)?;
    advertise(converter, &address, port, tls_port != 0)
}

fn address(host: &str, port: u16) -> String {
    // A leading `-` marks an address that may be unavailable.
    match host.strip_prefix('-').unwrap_or(host) {
        "*" => format!("0.0.0.0:{port}"),
        "::*" => format!("[::]:{port}"),
        host if host.contains(':') => format!("[{host}]:{port}"),
        host => format!("{host}:{port}"),
    }
}

/// Sets `listen.redis` to the address of `bind` that reaches the most clients, and returns it.
fn bind(
    converter: &mut Converter,
    directive: Option<Directive>,
    port: u16,
    reach: Reach,
) -> Result<String, String> {
    let hosts = match &directive {
        Some(bind) if bind.args.iter().any(|it| it.starts_with(b"#")) => {
            return Err(bind.error("is followed by a comment: give the comment its own line"));
        }
        Some(bind) => bind.words()?,
        None => vec!["*"],
    };
    let addresses = Vec::from_iter(hosts.iter().map(|host| address(host, port)));
    let has_ipv4_wildcard = addresses.contains(&address("*", port));
    let adds_ipv4 = |it: &str| it.starts_with('[') && is_unspecified(it) && !has_ipv4_wildcard;
    let external = addresses.iter().filter(|it| !is_loopback(it));
    let chosen = match (external.min_by_key(|it| adds_ipv4(it)), reach) {
        (Some(external), Reach::Loopback(reason)) => {
            converter.add_note(format!(
                "the node listens on loopback instead of {external}, because {reason}"
            ));
            address(LOOPBACK, port)
        }
        (Some(external), Reach::AnyHost) if adds_ipv4(external) => {
            converter.add_note(format!(
                "the node listens on loopback instead of {external}, where it would accept IPv4 \
                 too: set listen.redis"
            ));
            address("::1", port)
        }
        (Some(external), Reach::AnyHost) => external.clone(),
        (None, _) => addresses[0].clone(),
    };
    if addresses.len() > 1 {
        converter.add_note(format!(
            "bind has several addresses, but the node listens only on {chosen}"
        ));
    }
    match &directive {
        Some(bind) => converter.set_from(bind, "listen.redis", &*chosen)?,
        None => converter.set("listen.redis", &*chosen),
    }
    Ok(chosen)
}

fn advertise(
    converter: &mut Converter,
    listen: &str,
    port: u16,
    is_tls: bool,
) -> Result<(), String> {
    let mut hosts = converter.take_all(&[
        "cluster-announce-ip",
        "replica-announce-ip",
        "slave-announce-ip",
    ]);
    let Some(host) = hosts.pop().filter(|it| it.args != [b""]) else {
        if is_unspecified(listen) {
            converter.add_note(format!(
                "the node listens on {listen} and starts only with advertise.redis: set it to the \
                 address at which clients reach this host"
            ));
        }
        return Ok(());
    };
    let cluster_port = match is_tls {
        true => "cluster-announce-tls-port",
        false => "cluster-announce-port",
    };
    let names = [cluster_port, "replica-announce-port", "slave-announce-port"];
    let announced = converter.take_all(&names).pop();
    let announced = announced.as_ref().map(Directive::port).transpose()?;
    let port = announced.filter(|it| *it != 0).unwrap_or(port);
    converter.set_from(&host, "advertise.redis", address(host.text()?, port))
}

fn tls(converter: &mut Converter, plain_port: u16) -> Result<(), String> {
    let has_certificate = converter.path("tls-cert-file", "tls.cert_file")?;
    if !(has_certificate && converter.path("tls-key-file", "tls.key_file")?) {
        return Err("tls-port needs tls-cert-file and tls-key-file".to_owned());
    }
    let has_ca = converter.path("tls-ca-cert-file", "tls.ca_file")?;
    let modes = [("yes", Some(true)), ("no", Some(false)), ("optional", None)];
    let mode = converter.parse("tls-auth-clients", |it| it.choice(&modes))?;
    match mode.unwrap_or(Some(true)) {
        Some(true) => {
            converter.set("tls.auth_clients", "yes");
            if !has_ca {
                converter
                    .add_note("the node starts only with tls.ca_file: put the CAs in one file");
            }
        }
        Some(false) => {}
        None => {
            converter.add_note("tls-auth-clients is optional: the node requests no certificate")
        }
    }
    // The HTTP listener stays on loopback, where the command line expects plaintext by default.
    converter.set("tls.http", "off");
    if plain_port != 0 {
        // A firewall may expose only the TLS port, so plaintext must not move there.
        converter.add_note(format!(
            "the node listens only on tls-port: to accept the plaintext clients of port \
             {plain_port} there, set tls.redis to `optional`"
        ));
    }
    Ok(())
}

fn unix_socket(converter: &mut Converter) -> Result<(), String> {
    if !converter.path("unixsocket", "listen.redis_socket")? {
        return Ok(());
    }
    let Some(permissions) = converter.take("unixsocketperm") else {
        return Ok(());
    };
    let has_other_group = converter.take_unless_empty("unixsocketgroup").is_some();
    if has_other_group {
        converter.add_note(
            "unixsocketgroup gets no access: run the node in that group, and set \
             listen.redis_socket_access",
        );
    }
    // Connecting needs the permission to write.
    let access = match u32::from_str_radix(permissions.text()?, 8) {
        Ok(mode) if mode & 0o022 == 0o022 => "all",
        Ok(mode) if mode & 0o020 != 0 && !has_other_group => "group",
        Ok(_) => "owner",
        Err(_) => return Err(permissions.error("must be an octal mode such as 770")),
    };
    converter.set("listen.redis_socket_access", access);
    Ok(())
}
