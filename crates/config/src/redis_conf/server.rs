//! Converts the directives for the mode, persistence, limits and logging.

use rkv_ring::keyspace::{STANDALONE_DATABASES, STRONG_NAME};

use super::converter::Converter;
use super::syntax::Directive;

/// The upper bound of `limits.value_bytes`.
const MAX_VALUE_BYTES: u32 = 512 << 20;

/// Runs first, because it sets the directory of all relative paths.
pub(super) fn convert(converter: &mut Converter) -> Result<(), String> {
    if let Some(sentinel) = converter.take("sentinel") {
        return Err(sentinel.error(
            "belongs to Redis Sentinel: convert the file of the master instead, and list the \
             master's name in sentinel.names",
        ));
    }
    storage(converter)?;
    mode(converter)?;
    limits(converter)?;
    eviction(converter)?;
    logging(converter)
}

fn storage(converter: &mut Converter) -> Result<(), String> {
    let dirs = converter.take_all(&["dir"]);
    for dir in &dirs {
        converter.working_dir.push(dir.text()?);
    }
    if let Some(dir) = dirs.last() {
        // The files of Redis stay where they are.
        let path = converter.working_dir.join("rkv");
        converter.set_from(dir, "node.data_dir", &*path.to_string_lossy())?;
    }
    Ok(())
}

fn mode(converter: &mut Converter) -> Result<(), String> {
    if converter.parse("cluster-enabled", Directive::flag)? == Some(true) {
        converter.set("redis.mode", "cluster");
        // Redis Cluster has only one database.
        converter.set("redis.databases", vec![STRONG_NAME]);
    } else {
        converter.set("redis.mode", "standalone");
        let available = STANDALONE_DATABASES.len();
        let count = converter.parse("databases", Directive::number)?;
        let count = count.map_or(available, |it| it.max(1) as usize);
        if count < available {
            converter.set("redis.databases", STANDALONE_DATABASES[..count].to_vec());
        } else if count > available {
            converter.add_note(format!(
                "databases is {count}, but standalone mode has {available}: for more, create Raft \
                 keyspaces and list all databases in redis.databases"
            ));
        }
    }
    if let Some(events) = converter.take_unless_empty("notify-keyspace-events") {
        converter.set_from(&events, "redis.notify_keyspace_events", events.text()?)?;
    }
    Ok(())
}

fn limits(converter: &mut Converter) -> Result<(), String> {
    if let Some(clients) = converter.take("maxclients") {
        converter.set_from(&clients, "limits.connections", clients.number()?)?;
    }
    if let Some(length) = converter.take("proto-max-bulk-len") {
        let bytes = u32::try_from(length.bytes()?).unwrap_or(u32::MAX);
        if bytes > MAX_VALUE_BYTES {
            converter.add_note("proto-max-bulk-len is lowered to 512 MiB, the largest value size");
        }
        converter.set_from(&length, "limits.value_bytes", bytes.min(MAX_VALUE_BYTES))?;
    }
    Ok(())
}

/// The memory limit is a property of a keyspace, so it becomes a command instead of a key.
fn eviction(converter: &mut Converter) -> Result<(), String> {
    let limit = converter.parse("maxmemory", Directive::bytes)?;
    let Some(bytes) = limit.filter(|it| *it > 0) else {
        return Ok(());
    };
    let mut command = format!("CONFIG SET maxmemory {bytes}");
    for name in ["maxmemory-policy", "maxmemory-samples"] {
        if let Some(directive) = converter.take(name) {
            command += &format!(" {name} {}", directive.text()?.to_lowercase());
        }
    }
    converter.add_note(format!(
        "maxmemory applies to each database and is stored in the cluster: once the node runs, \
         select the database and send `{command}`"
    ));
    Ok(())
}

fn logging(converter: &mut Converter) -> Result<(), String> {
    let levels = [
        ("debug", "debug"),
        ("verbose", "info"),
        ("notice", "info"),
        ("warning", "warn"),
        ("nothing", "off"),
    ];
    if let Some(level) = converter.parse("loglevel", |it| it.choice(&levels))? {
        converter.set("log.level", level);
    }
    let formats = [("legacy", "text"), ("logfmt", "text"), ("json", "json")];
    if let Some(format) = converter.parse("log-format", |it| it.choice(&formats))? {
        converter.set("log.format", format);
    }
    Ok(())
}
