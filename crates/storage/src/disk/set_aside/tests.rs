use super::*;
use crate::loss_is_known;

const FILES: [&str; 5] = [
    "STORAGE",
    "lsm/tables/4",
    "lsm/tables/41",
    "fjall.log/3.00000000000000aa.log",
    "fjall.log/2.spare",
];

fn store() -> (tempfile::TempDir, PathBuf) {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("storage");
    for file in FILES {
        fs::create_dir_all(dir.join(file).parent().unwrap()).unwrap();
        fs::write(dir.join(file), file).unwrap();
    }
    (temp, dir)
}

fn present(dir: &Path) -> Vec<&'static str> {
    let files = FILES.into_iter();
    files.filter(|file| dir.join(file).exists()).collect()
}

#[test]
fn store_is_kept_once_per_loss_and_pruned_to_its_damaged_files() {
    let (_temp, dir) = store();
    let cause = format!("{} is corrupt", dir.join("lsm/tables/41").display());
    let aside = keep_store(&dir, &cause, Successor::SameEngine).unwrap();
    assert_eq!(present(&aside), FILES[..4]);
    let again = keep_store(&dir, "more damage", Successor::EmptyStore);
    assert_eq!(again.unwrap(), aside);
    loss_is_known(&dir).unwrap();
    assert!(awaits_rebuild(&dir));
    let next = keep_store(&dir, &cause, Successor::SameEngine).unwrap();
    assert_eq!(folders_set_aside(&dir), [aside.clone(), next.clone()]);
    fs::remove_dir_all(next).unwrap();

    release(&dir).unwrap();
    assert!(!awaits_rebuild(&dir));
    assert_eq!(present(&aside), ["lsm/tables/41"]);
    let causes = fs::read_to_string(aside.join(CAUSE)).unwrap();
    assert_eq!(causes, format!("{cause}\nmore damage\n"));
    assert_eq!(present(&dir), FILES);
}

#[test]
fn interrupted_attempt_is_completed_under_the_same_name() {
    let (_temp, dir) = store();
    let aside = keep_store(&dir, "cause", Successor::SameEngine).unwrap();
    fs::remove_dir_all(aside.join("lsm")).unwrap();
    fs::rename(&aside, sibling(&dir, ".set-aside.new")).unwrap();
    assert!(!awaits_rebuild(&dir));
    let again = keep_store(&dir, "cause", Successor::SameEngine);
    assert_eq!(again.unwrap(), aside);
    assert_eq!(present(&aside), FILES[..4]);
    assert_eq!(fs::read_dir(data_dir(&dir)).unwrap().count(), 2);
}

#[test]
fn release_keeps_the_newest_directories_and_those_of_others() {
    let (_temp, dir) = store();
    let foreign = sibling(&dir, ".set-aside-7");
    fs::create_dir(&foreign).unwrap();
    fs::write(foreign.join("STORAGE"), "").unwrap();
    let keep = |number: u32| {
        let table = dir.join(format!("lsm/tables/{number}"));
        fs::write(&table, [0; 100]).unwrap();
        let aside = keep_file(&dir, &table, "bad block").unwrap();
        assert_eq!(keep_file(&dir, &table, "bad block").unwrap(), aside);
        aside
    };
    let kept: Vec<PathBuf> = (0..6).map(keep).collect();
    assert!(!awaits_rebuild(&dir));
    release(&dir).unwrap();
    assert_eq!(own_dirs(&dir), kept[2..]);
    assert_eq!(present(&foreign), ["STORAGE"]);

    prune::oldest(&kept[2..], 250).unwrap();
    let has_table = |n: usize| kept[n].join(format!("lsm/tables/{n}")).exists();
    assert_eq!([2, 3, 4, 5].map(has_table), [false, false, true, true]);
    assert_eq!(own_dirs(&dir), kept[2..], "the causes remain");
}

#[test]
fn release_prunes_a_copy_but_not_a_moved_store() {
    let (_temp, dir) = store();
    keep_copy(&dir, "rejoin").unwrap();
    keep_copy(&dir, "rejoin").unwrap();
    let [copy] = folders_set_aside(&dir).try_into().unwrap();
    assert_eq!(present(&copy), FILES[..4]);
    assert!(awaits_rebuild(&dir) && lost(&dir).unwrap().is_none());
    release(&dir).unwrap();
    assert!(present(&copy).is_empty());

    let moved = move_store(&dir, true).unwrap();
    assert!(awaits_rebuild(&dir));
    release(&dir).unwrap();
    assert!(!awaits_rebuild(&dir));
    assert_eq!(present(&moved), FILES);
}
