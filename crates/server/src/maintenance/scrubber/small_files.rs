//! Verifies the small files of a running node, and restores a bad copy from the other one.

use std::path::Path;

use crate::data_dir::files;

/// The files of the data directory that exist twice.
const PAIRS: [[&str; 2]; 3] = [
    ["identity", "identity.copy"],
    ["ring.a", "ring.b"],
    ["services", "services.copy"],
];

/// Returns a description of each pair that has a damaged or missing file.
pub(super) fn verify(dir: &Path) -> Vec<String> {
    let findings = PAIRS.iter().filter_map(|pair| {
        let [first, second] = pair.map(|name| dir.join(name));
        match files::restore_pair([&first, &second]) {
            Ok(restored) => {
                let path = restored?.display();
                Some(format!("{path} was damaged or missing, and is restored"))
            }
            Err(error) if error.is_damage() => Some(error.to_string()),
            Err(error) => {
                tracing::warn!(%error, "failed to scrub a file; the next scrub tries again");
                None
            }
        }
    });
    findings.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::files::tests::FAULTS;

    #[test]
    fn bad_copy_is_reported_once_and_restored() {
        let dir = tempfile::tempdir().unwrap();
        let paths = PAIRS[1].map(|name| dir.path().join(name));
        for path in &paths {
            files::write(path, b"ring").unwrap();
        }
        for fault in FAULTS {
            for path in &paths {
                fault(path);
                let findings = verify(dir.path());
                assert!(findings.len() == 1 && findings[0].starts_with(path.to_str().unwrap()));
                assert_eq!(files::read(path).unwrap().unwrap(), b"ring");
                assert!(verify(dir.path()).is_empty());
            }
        }
        paths.iter().for_each(|path| FAULTS[0](path));
        assert!(verify(dir.path())[0].contains("is damaged"));
    }
}
