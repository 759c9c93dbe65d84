//! Verifies the small files of a running node, and restores a bad copy from the other one.

use std::path::Path;

use rkv_ring::NodeName;

use crate::data_dir::files::{self, Validator, decodes_as};
use crate::data_dir::identity;
use crate::data_dir::ring_file::Numbered;
use crate::services::numbers::Numbers;

/// Returns a description of each pair that has a damaged or missing file, in the directory of `node`.
pub(super) fn verify(dir: &Path, node: &NodeName) -> Vec<String> {
    let is_identity = |content: &[u8]| identity::belongs_to(node, content);
    let pairs: [([&str; 2], Validator<'_>); 3] = [
        (["identity", "identity.copy"], &is_identity),
        (["ring.a", "ring.b"], &decodes_as::<Numbered>),
        (["services", "services.copy"], &decodes_as::<Numbers>),
    ];
    let findings = pairs.into_iter().filter_map(|(pair, is_valid)| {
        let [first, second] = pair.map(|name| dir.join(name));
        match files::restore_pair([&first, &second], is_valid) {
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
        let verify = |dir| verify(dir, &"a".into());
        let content = rmp_serde::to_vec_named(&Numbers::default()).unwrap();
        identity::Identity::open(dir.path(), &"a".into()).unwrap();
        let misdirect: fn(&Path) = |path| {
            std::fs::copy(path.with_file_name("identity"), path).unwrap();
        };
        let paths = ["services", "services.copy"].map(|name| dir.path().join(name));
        for path in &paths {
            files::write(path, &content).unwrap();
        }
        for fault in FAULTS.into_iter().chain([misdirect]) {
            for path in &paths {
                fault(path);
                let findings = verify(dir.path());
                assert!(findings.len() == 1 && findings[0].starts_with(path.to_str().unwrap()));
                assert_eq!(files::read(path).unwrap().unwrap(), content);
                assert!(verify(dir.path()).is_empty());
            }
        }
        paths.iter().for_each(|path| FAULTS[0](path));
        assert!(verify(dir.path())[0].contains("is damaged"));
    }
}
