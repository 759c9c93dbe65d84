//! Redis commands that rkv does not know. Rules may name them, so that an ACL file written by Redis
//! can be used as it is; such rules have no effect.

const NAMES: &str = "
    acl|load acl|save
    latency|doctor latency|graph
    memory|purge
    module|load module|loadex module|unload
    script|debug";

/// Returns whether `name`, in lower case, is such a command or subcommand.
pub(super) fn contains(name: &str) -> bool {
    NAMES.split_whitespace().any(|it| it == name)
}
