//! Finds the memory limit of this process's control group.

use std::path::Path;

/// Returns the lowest memory limit of the cgroups in `membership` and of their ancestors.
/// `membership` is the text of `/proc/self/cgroup`, and `root` the mount point of the hierarchy.
///
/// A container may see its own cgroup at `root`, so missing directories are skipped. An unlimited
/// cgroup reports `max`, or a number larger than any host's memory.
pub(crate) fn memory_limit(root: &Path, membership: &str) -> Option<u64> {
    let mut limits = Vec::new();
    for line in membership.lines().chain(["0::/", "0:memory:/"]) {
        let mut fields = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (fields.next(), fields.next()) else {
            continue;
        };
        let (mount, file) = if controllers.is_empty() {
            (root.to_owned(), "memory.max")
        } else if controllers.split(',').any(|name| name == "memory") {
            (root.join("memory"), "memory.limit_in_bytes")
        } else {
            continue;
        };
        let cgroups = Path::new(path.trim_start_matches('/')).ancestors();
        limits.extend(cgroups.filter_map(|cgroup| {
            let text = std::fs::read_to_string(mount.join(cgroup).join(file)).ok()?;
            text.trim().parse::<u64>().ok()
        }));
    }
    limits.into_iter().min()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(files: &[(&str, &str)], membership: &str) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        memory_limit(root.path(), membership)
    }

    #[test]
    fn lowest_limit_of_a_nested_cgroup_and_its_ancestors_applies() {
        let files = [
            ("system.slice/memory.max", "3000\n"),
            ("system.slice/rkv.service/memory.max", "2000\n"),
            ("system.slice/other.service/memory.max", "max\n"),
            ("user.slice/memory.max", "max\n"),
        ];
        assert_eq!(limit(&files, "0::/system.slice/rkv.service\n"), Some(2000));
        assert_eq!(limit(&files, "0::/system.slice/other.service"), Some(3000));
        assert_eq!(limit(&files, "0::/user.slice\n"), None);
    }

    #[test]
    fn version_1_uses_the_memory_controller() {
        let files = [
            ("memory/a/memory.limit_in_bytes", "2000\n"),
            ("memory/b/memory.limit_in_bytes", "1000\n"),
        ];
        assert_eq!(limit(&files, "4:memory:/a\n1:cpu:/b\n0::/\n"), Some(2000));
    }

    #[test]
    fn container_sees_its_limit_at_the_root() {
        let files = [("memory.max", "1000\n")];
        assert_eq!(limit(&files, "0::/docker/abc\n"), Some(1000));
        assert_eq!(limit(&files, ""), Some(1000));
    }
}
