//! Migrations of files that release 0.1.0 wrote.

use std::fs;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use aspen_model::ClusterVersion;
use openraft::storage::{RaftLogReader, RaftLogStorage};
use redb::{Database, ReadableTable, TableDefinition};
use tempfile::TempDir;

use super::directory::MIGRATED_STATE_FILE;
use super::log::{OLD_LOG_FILE, OldLog, next_index};
use super::progress::Progress;
use super::state::OldState;
use super::{MigrationError, migrate, verify};
use crate::StorageOptions;
use crate::apply::batch;
use crate::apply::legacy::sessions;
use crate::files::db::read_only;
use crate::files::disk::{Disk, METADATA_FILE, RealDisk, SimulatedDisk};
use crate::files::format::record;
use crate::metadata::Metadata;
use crate::mvcc::tables::{DiskTables, Row, TableWriter, Tables, dump};
use crate::mvcc::{admissions, head};
use crate::state::store::{self, SNAPSHOT_DIR, STATE_FILE};
use crate::types::{Entry, LogId, Vote};
use crate::wal::{DiskLog, LOG_DIR};

const DIR: &str = "/node";
const SNAPSHOT: &str = "snapshots/00000000000000000131.snapshot";
const OLD_FILES: [&str; 4] = [METADATA_FILE, OLD_LOG_FILE, STATE_FILE, SNAPSHOT];

fn unpack(archive: &str) -> TempDir {
    let dir = TempDir::new().unwrap();
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/fixtures/release-9a7cb37");
    let mut tar = Command::new("tar");
    tar.args(["--no-same-owner", "-xzf"]).arg(fixtures.join(archive)).arg("-C").arg(dir.path());
    assert!(tar.status().unwrap().success());
    dir
}

fn go_on(_: &str) -> ControlFlow<()> {
    ControlFlow::Continue(())
}

fn run(disk: &Arc<dyn Disk>, dir: &Path) -> Result<bool, MigrationError> {
    migrate(disk, dir, &mut go_on)
}

fn real_disk() -> Arc<dyn Disk> {
    Arc::new(RealDisk)
}

fn old_entries(log: &OldLog) -> Vec<Entry> {
    let mut entries = Vec::new();
    let collect = |batch: &[Entry]| {
        entries.extend_from_slice(batch);
        Ok(())
    };
    log.copy(&mut Progress::new(&mut go_on), collect).unwrap();
    entries
}

/// Applies entries to a member up to the old state in `dir`, and compares it with the conversion of that
/// state, which it returns.
fn catch_up_and_compare(mut member: TableWriter, entries: &[Entry], dir: &Path) -> TableWriter {
    let old = OldState::open(&RealDisk, dir).unwrap().unwrap();
    let mut converted = TableWriter::default();
    let mut put = |table, key: &[u8], value: Vec<u8>| {
        converted.put(table, key, value);
        Ok(())
    };
    old.convert(&mut Progress::new(&mut go_on), &mut put).unwrap();

    let missing = next_index(head::load_applied(&member).unwrap())..next_index(old.applied().unwrap());
    let checkpoint = missing.end;
    let missing = entries.iter().filter(|entry| missing.contains(&entry.log_id.index)).cloned();
    batch::replay(&mut member, missing.collect()).unwrap();
    assert_same_rows(&dump(&member).unwrap(), &dump(&converted).unwrap(), checkpoint);

    let (_, reply_bytes): (u64, u64) = old.fact(b"sessions").unwrap();
    assert_eq!(head::load::<u64>(&member, sessions::REPLY_BYTES).unwrap(), reply_bytes);
    converted
}

/// Members convert their states at different entries, and a new member applies the old log from its start.
#[test]
fn applying_the_old_log_gives_the_same_rows_as_converting_its_state() {
    let (stopped, killed) = (unpack("data-dir.tar.gz"), unpack("data-dir-killed.tar.gz"));
    let entries = old_entries(&OldLog::open(&RealDisk, killed.path()).unwrap());
    let member = catch_up_and_compare(TableWriter::default(), &entries, stopped.path());
    catch_up_and_compare(member, &entries, killed.path());
}

/// The checkpoints are what the release made of writes that later releases decide differently: see
/// `tests/e2e/migration/write_checkpoints.py`.
#[test]
fn applying_old_entries_gives_the_same_rows_as_converting_later() {
    let dir = unpack("checkpoints.tar.gz");
    let entries = old_entries(&OldLog::open(&RealDisk, dir.path()).unwrap());
    let mut member = TableWriter::default();
    for number in 1..=8 {
        fs::rename(dir.path().join(format!("state-{number:02}.redb")), dir.path().join(STATE_FILE)).unwrap();
        member = catch_up_and_compare(member, &entries, dir.path());
    }
}

fn assert_same_rows(applied: &[Row], converted: &[Row], checkpoint: u64) {
    let show = |(table, key, value): &Row| {
        format!("{table} {} = {}", key.escape_ascii(), value[..value.len().min(100)].escape_ascii())
    };
    if let Some((applied, converted)) = applied.iter().zip(converted).find(|(left, right)| left != right) {
        panic!("at checkpoint {checkpoint}, applied {} and converted {}", show(applied), show(converted));
    }
    assert_eq!(applied.len(), converted.len(), "rows at checkpoint {checkpoint}");
}

/// Sets a fact of an old log to the id of an entry, and removes the entries from `end` on.
fn edit_log(dir: &Path, fact: &str, index: u64, end: u64) {
    let id = OldLog::open(&RealDisk, dir).unwrap().id_at(index).unwrap().unwrap();
    let database = Database::open(dir.join(OLD_LOG_FILE)).unwrap();
    let transaction = database.begin_write().unwrap();
    let mut facts = transaction.open_table(TableDefinition::<&str, &[u8]>::new("meta")).unwrap();
    facts.insert(fact, &record::encode_checksummed(&id)[..]).unwrap();
    let mut entries = transaction.open_table(TableDefinition::<u64, &[u8]>::new("log")).unwrap();
    entries.retain(|index, _| index < end).unwrap();
    drop((facts, entries));
    transaction.commit().unwrap();
}

/// The files of a node that was killed during a purge: the purged entries are not deleted yet.
fn killed_and_purged() -> TempDir {
    let dir = unpack("data-dir-killed.tar.gz");
    edit_log(dir.path(), "purged", 100, u64::MAX);
    dir
}

/// A simulated disk with the durable files of a killed node.
fn old_disk(files: &Path, seed: u64) -> SimulatedDisk {
    let simulated = SimulatedDisk::new(DIR, seed);
    let (disk, dir) = (simulated.mount(), Path::new(DIR));
    disk.create_dir_all(&dir.join(SNAPSHOT_DIR)).unwrap();
    for name in OLD_FILES {
        let file = disk.create(&dir.join(name)).unwrap();
        file.write_all_at(0, &fs::read(files.join(name)).unwrap()).unwrap();
        file.sync().unwrap();
    }
    disk.sync_dir(&dir.join(SNAPSHOT_DIR)).unwrap();
    disk.sync_dir(dir).unwrap();
    simulated
}

fn format_of(disk: &dyn Disk) -> u32 {
    let path = Path::new(DIR).join(METADATA_FILE);
    Metadata::inspect(&path, read_only::open_on(disk, &path, 0).unwrap()).unwrap().format()
}

fn assert_old_data_is_unchanged(disk: &SimulatedDisk, files: &Path) {
    for name in &OLD_FILES[1..] {
        let is_same =
            disk.read_file(&Path::new(DIR).join(name)).unwrap() == fs::read(files.join(name)).unwrap();
        assert!(is_same, "{name} has changed");
    }
}

/// All that a migrated directory holds.
#[derive(PartialEq)]
struct Content {
    rows: Vec<Row>,
    entries: Vec<Entry>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<u64>,
}

async fn content(disk: Arc<dyn Disk>) -> Content {
    let dir = Path::new(DIR);
    assert_eq!(format_of(&*disk), 2, "both earlier releases refuse this format");
    assert!(!disk.exists(&dir.join(OLD_LOG_FILE)).unwrap() && !disk.exists(&dir.join(SNAPSHOT)).unwrap());
    let database = Arc::new(read_only::open_on(&*disk, &dir.join(STATE_FILE), 1 << 20).unwrap());
    let tables = Tables::on(DiskTables::open(&database, database.clone()).unwrap());
    assert_eq!(admissions::cluster_version(&tables).unwrap(), ClusterVersion::SECOND);
    let mut log = DiskLog::open_on(disk, &dir.join(LOG_DIR), Arc::default()).unwrap();
    Content {
        rows: dump(&tables).unwrap(),
        entries: log.reader().try_get_log_entries(..).await.unwrap(),
        vote: log.reader().read_vote().await.unwrap(),
        committed: log.read_committed().await.unwrap(),
        purged: log.purged_index(),
    }
}

/// Migrates without a fault. Returns the result, and the number of operations that it took.
async fn undisturbed(files: &Path) -> (Content, u64) {
    let disk = old_disk(files, 0);
    let before = disk.operations();
    assert!(run(&disk.mount(), Path::new(DIR)).unwrap());
    let operations = disk.operations() - before;
    assert!(!run(&disk.mount(), Path::new(DIR)).unwrap(), "a directory is migrated once");

    let (found, old) =
        (content(disk.after_power_cut().mount()).await, OldLog::open(&RealDisk, files).unwrap());
    assert!(found.entries == old_entries(&old) && !found.entries.is_empty());
    assert_eq!((found.vote, found.committed), (old.vote, old.committed));
    assert_eq!(found.purged, old.purged.map(|purged| purged.index));
    (found, operations)
}

#[tokio::test]
async fn a_power_cut_at_any_operation_loses_nothing() {
    let files = killed_and_purged();
    let (expected, operations) = undisturbed(files.path()).await;
    let mut formats = Vec::new();
    for operation in 1..=operations {
        let disk = old_disk(files.path(), operation);
        disk.cut_power_at(operation);
        let outcome = run(&disk.mount(), Path::new(DIR));
        assert!(
            !matches!(&outcome, Err(MigrationError::Source(damage)) if damage.is_corruption()),
            "{outcome:?}"
        );
        disk.clear_due_fault();
        disk.cut_power();
        disk.restore_power();
        formats.push(format_of(&*disk.mount()));
        if formats.last() == Some(&1) {
            assert_old_data_is_unchanged(&disk, files.path());
        }
        run(&disk.mount(), Path::new(DIR)).unwrap();
        assert!(content(disk.mount()).await == expected, "after a cut at operation {operation}");
    }
    assert!(formats.contains(&1) && formats.contains(&2), "the cuts lie on both sides of the commit");
}

#[tokio::test]
async fn a_full_disk_is_named_and_leaves_the_old_data_unchanged() {
    let files = killed_and_purged();
    let (expected, _) = undisturbed(files.path()).await;
    let disk = old_disk(files.path(), 0);
    let (used, mut refusals) = (disk.allocated_bytes(), 0);
    loop {
        disk.set_capacity(Some(used + (4096 << refusals)));
        let Err(error) = run(&disk.mount(), Path::new(DIR)) else { break };
        if matches!(error, MigrationError::Switch(_)) {
            disk.set_capacity(None);
            run(&disk.mount(), Path::new(DIR)).unwrap();
            break;
        }
        assert!(matches!(error, MigrationError::Full), "after {refusals} refusals: {error}");
        assert_old_data_is_unchanged(&disk, files.path());
        assert_eq!(format_of(&*disk.mount()), 1);
        assert!(
            !disk.mount().exists(&Path::new(DIR).join(MIGRATED_STATE_FILE)).unwrap(),
            "its space is freed"
        );
        refusals += 1;
    }
    assert!(refusals > 3, "{refusals}");
    assert!(content(disk.mount()).await == expected);
}

#[test]
fn a_stopped_migration_leaves_the_old_data_unchanged() {
    let files = unpack("data-dir.tar.gz");
    let disk = old_disk(files.path(), 0);
    let mut stop = |progress: &str| match progress.contains("replacing") {
        true => ControlFlow::Break(()),
        false => ControlFlow::Continue(()),
    };
    assert!(matches!(migrate(&disk.mount(), Path::new(DIR), &mut stop), Err(MigrationError::Stopped)));
    assert_old_data_is_unchanged(&disk, files.path());
    assert_eq!(format_of(&*disk.mount()), 1);
}

/// Changes the second to last row of a table through the database, so that the checksums of its pages stay
/// right.
fn tamper<K: redb::Key + 'static>(file: PathBuf, table: &str, change: fn(Vec<u8>) -> Option<Vec<u8>>) {
    let database = Database::open(file).unwrap();
    let transaction = database.begin_write().unwrap();
    let mut rows = transaction.open_table(TableDefinition::<K, &[u8]>::new(table)).unwrap();
    let row = rows.iter().unwrap().nth_back(1).unwrap().unwrap();
    let (key, value) = (K::as_bytes(&row.0.value()).as_ref().to_vec(), row.1.value().to_vec());
    drop(row);
    match change(value) {
        Some(value) => drop(rows.insert(K::from_bytes(&key), &value[..]).unwrap()),
        None => drop(rows.remove(K::from_bytes(&key)).unwrap()),
    }
    drop(rows);
    transaction.commit().unwrap();
}

#[test]
fn corrupt_old_data_is_reported_and_not_migrated() {
    fn flip(mut value: Vec<u8>) -> Option<Vec<u8>> {
        *value.last_mut()? ^= 1;
        Some(value)
    }
    type Fault = fn(PathBuf);
    let faults: [(&str, Fault); 8] = [
        (STATE_FILE, |file| tamper::<&[u8]>(file, "data", flip)),
        (STATE_FILE, |file| tamper::<&[u8]>(file, "history", flip)),
        (STATE_FILE, |file| tamper::<&[u8]>(file, "data", |_| None)),
        (STATE_FILE, |file| fs::remove_file(file).unwrap()),
        (OLD_LOG_FILE, |file| tamper::<u64>(file, "log", flip)),
        (OLD_LOG_FILE, |file| tamper::<u64>(file, "log", |_| None)),
        (OLD_LOG_FILE, |file| fs::write(&file, &fs::read(&file).unwrap()[..8192]).unwrap()),
        (METADATA_FILE, |file| fs::write(file, "").unwrap()),
    ];
    for (number, (name, fault)) in faults.into_iter().enumerate() {
        let dir = unpack("data-dir.tar.gz");
        assert_eq!(verify(dir.path()).unwrap().damage, []);
        fault(dir.path().join(name));
        let read = || OLD_FILES.map(|name| fs::read(dir.path().join(name)).ok());
        let before = read();

        let Err(MigrationError::Source(damage)) = run(&real_disk(), dir.path()) else {
            panic!("fault {number} was not reported")
        };
        assert!(damage.is_corruption() && damage.file.ends_with(name), "fault {number}: {damage}");
        assert_eq!(verify(dir.path()).unwrap().damage, [damage]);
        assert!(read() == before, "fault {number}");
    }
}

#[test]
fn a_state_ahead_of_its_log_is_migrated_only_if_a_snapshot_brought_it() {
    let dir = unpack("data-dir.tar.gz");
    edit_log(dir.path(), "committed", 100, 101);
    let error = run(&real_disk(), dir.path()).unwrap_err();
    assert!(error.to_string().contains("which the log does not hold"), "{error}");

    let installed = dir.path().join("snapshots/00000000000000000147.snapshot");
    fs::rename(dir.path().join(SNAPSHOT), installed).unwrap();
    assert!(run(&real_disk(), dir.path()).unwrap());
    let report = crate::offline::verify::verify(dir.path()).unwrap();
    assert_eq!((report.damage, report.applied_index, report.keys), (vec![], Some(146), Some(289)));
}

#[test]
fn a_stray_old_log_does_not_replace_the_log_of_a_later_release() {
    let (dir, old) = (TempDir::new().unwrap(), unpack("data-dir.tar.gz"));
    for name in [METADATA_FILE, OLD_LOG_FILE] {
        fs::copy(old.path().join(name), dir.path().join(name)).unwrap();
    }
    drop(store::open(dir.path(), StorageOptions::default(), Arc::default()).unwrap());
    assert!(!run(&real_disk(), dir.path()).unwrap());
    assert!(verify(dir.path()).is_none());
}
