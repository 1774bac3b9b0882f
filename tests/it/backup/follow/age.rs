//! Directories that have many days of backups, and chains that have many files.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::body::Bytes;
use serde_json::json;

use super::stores::{Store, start};
use super::{Follower, Site, keys, put};
use crate::support::cluster::Cluster;
use crate::support::programs;
use crate::support::wait_until;

/// Returns the names of a chain of 240 changes on a day of January 2020, for the cluster of the chain `like`.
fn old_chain(like: &str, day: u32) -> Vec<String> {
    let at = |minute: u32| format!("000000000001-202001{day:02}T{:02}{:02}00000Z", minute / 60, minute % 60);
    let stem = format!("{}-{}-00000000", &like[..42], at(0));
    let changes = (0..240).map(|minute| format!("{stem}.{}.{}.1.changes", at(minute), at(minute + 1)));
    changes.chain([format!("{stem}.backup")]).collect()
}

struct Bucket {
    site: Site,
    cluster: Cluster,
    store: Arc<Mutex<Store>>,
    location: String,
    chain: String,
}

impl Bucket {
    /// Writes a chain that has the key `a` in its changes.
    async fn start() -> Self {
        let site = Site::new();
        let store = Arc::<Mutex<Store>>::default();
        let location = start(&site, store.clone()).await;
        let cluster = Cluster::start(1, &[]).await;
        let mut bucket = Self { site, cluster, store, location, chain: String::new() };
        let mut follower = bucket.follow("");
        bucket.chain = follower.await_line("started").replace("s3://b/", "");
        put(&bucket.cluster, "a").await;
        follower.stop();
        bucket
    }

    fn follow(&self, flags: &str) -> Follower {
        let mut command =
            self.site.command(&self.cluster, &format!("backup --follow {} {flags}", self.location));
        command.stderr(File::create(self.site.0.path().join("notes")).unwrap());
        Follower::start(command)
    }

    fn store(&self) -> std::sync::MutexGuard<'_, Store> {
        self.store.lock().unwrap()
    }

    fn add_old_chains(&self, days: u32) -> Vec<Vec<String>> {
        let chains = Vec::from_iter((1..=days).map(|day| old_chain(&self.chain, day)));
        self.store().objects.extend(chains.concat().into_iter().map(|name| (name, Bytes::from("x"))));
        chains
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_skips_the_names_of_old_chains_unless_they_reach_further() {
    let bucket = Bucket::start().await;
    let Bucket { site, cluster, location, chain, .. } = &bucket;
    let old = bucket.add_old_chains(30);
    for (source, names_max) in
        [(location.replace("//b/", &format!("//b/{chain}")), 100), (location.clone(), 2_500)]
    {
        bucket.store().listed = 0;
        assert_eq!(keys(&site.restore(&source).await).await, ["a"]);
        assert!(bucket.store().listed < names_max, "{source}");
    }

    println!("phase: all chains are listed, also by a store that cannot skip names");
    let listed = site.run(cluster, &format!("backup --list {location}"));
    assert_eq!(listed.as_array().unwrap().len(), 31);
    assert_eq!(listed[0]["chain"]["to_ms"], json!(1_577_851_200_000_u64));
    bucket.store().ignores_start_after = true;
    assert_eq!(site.run(cluster, &format!("backup --list {location}")), listed);
    bucket.store().ignores_start_after = false;

    println!("phase: the oldest chain has the newest state, so no other may stand in for it");
    let stem = old[0][240].strip_suffix(".backup").unwrap();
    let newest =
        format!("{stem}.000000000008-20200201T000000000Z.000000000009-20200201T000001000Z.1.changes");
    bucket.store().objects.insert(newest, Bytes::from("x"));
    let output = site.command(cluster, &format!("restore {location} --replace")).output().unwrap();
    assert!(!output.status.success() && format!("{output:?}").contains(stem), "{output:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn pruning_needs_complete_listings_and_counts_only_intact_chains() {
    let bucket = Bucket::start().await;
    let old = bucket.add_old_chains(4);
    let remaining =
        |chain: &Vec<String>| chain.iter().filter(|it| bucket.store().objects.contains_key(*it)).count();
    bucket.store().objects.remove(&old[3][150]);
    bucket.store().unlistable = Some(old[1][150].clone());
    let follower = bucket.follow("--keep 2");
    let notes = || fs::read_to_string(bucket.site.0.path().join("notes")).unwrap();
    wait_until("the listing has failed", || notes().contains("AccessDenied"));
    follower.stop();
    assert_eq!(Vec::from_iter(old.iter().map(remaining)), [241, 241, 241, 240]);

    bucket.store().unlistable = None;
    let mut follower = bucket.follow("--keep 2");
    follower.await_line("deleted");
    follower.await_line("deleted");
    follower.stop();
    assert_eq!(Vec::from_iter(old.iter().map(remaining)), [0, 0, 241, 240]);
}

#[tokio::test(flavor = "multi_thread")]
async fn long_chain_is_rarely_listed_but_a_lost_new_file_is_noticed() {
    let bucket = Bucket::start().await;
    // Copies of the first file with changes make the chain long. They differ only in the bits of their
    // witness.
    let objects = bucket.store().objects.clone();
    let (name, content) = objects.iter().nth(1).unwrap();
    let (start, mark) = name.strip_suffix(".changes").unwrap().rsplit_once('.').unwrap();
    let mark = u64::from_str_radix(mark, 16).unwrap();
    bucket
        .store()
        .objects
        .extend((0..4_000).map(|bits| (format!("{start}.{:x}.changes", mark ^ bits), content.clone())));
    let base = format!("{}.backup", bucket.chain);
    let mut follower = bucket.follow("");
    follower.await_line("resumed");
    bucket.store().listed = 0;
    wait_until("the chain is listed", || bucket.store().listed > 4_000);
    for _ in 0..3 {
        let reads = bucket.store().reads[&base];
        wait_until("the full backup is checked again", || bucket.store().reads[&base] > reads);
    }
    assert!(bucket.store().listed < 4_100);

    bucket.store().loses_next_put = true;
    put(&bucket.cluster, "b").await;
    assert!(follower.await_line("is missing").ends_with(&bucket.chain));
}

#[tokio::test(flavor = "multi_thread")]
async fn daily_service_keeps_a_week_of_three_members_unless_a_count_is_set() {
    let site = Site::new();
    let cluster = Cluster::start(1, &[]).await;
    let directory = site.0.path().join("chains");
    let id = site.run(&cluster, "backup first")["cluster_id"].as_str().unwrap().to_owned();
    for (day, minute) in (10..20).flat_map(|day| [(day, 1), (day, 2), (day, 3)]) {
        fs::write(directory.join(format!("aspen-2020-01-{day}T00-0{minute}-00.000Z-{id}.backup")), "")
            .unwrap();
    }
    let units = Path::new(env!("CARGO_MANIFEST_DIR")).join("nixos/units");
    let unit = fs::read_to_string(units.join("aspen-backup.service")).unwrap();
    let default = unit.lines().find_map(|line| line.strip_prefix("Environment=BACKUP_KEEP=")).unwrap();
    let binaries = Path::new(programs::ASPEN).parent().unwrap();
    for (keep, count, oldest) in [(default, 11, "01-14T00-03"), ("7", 7, "01-18T00-02")] {
        let mut service = Command::new("sh");
        service
            .arg(units.join("aspen-backup.sh"))
            .env("BACKUP_DIRECTORY", &directory)
            .env("ASPEN_CONTEXT", "none")
            .env("BACKUP_KEEP", keep);
        service.env("PATH", format!("{}:{}", binaries.display(), std::env::var("PATH").unwrap()));
        let output = service.env("ASPEN_ADDR", cluster.nodes[0].http().to_string()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let backups = site.chains(&cluster);
        assert_eq!(backups.len(), count);
        assert!(backups[0]["file"].as_str().unwrap().contains(oldest), "{backups:?}");
    }
}
