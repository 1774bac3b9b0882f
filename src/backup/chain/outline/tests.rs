//! Compares the outlines of seeded directories with their complete listings.

use std::path::Path;

use aspen_model::Revision;
use aspen_store::copies::backup::{ChainId, Position};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;
use crate::chain::mark::{Kind, Mark, Sum, Users};
use crate::chain::{PREFIX, base_name, holes, index};

/// Writes a chain of one or two writers, with pauses, holes, and lost and truncated files.
fn write_chain(dir: &Path, random: &mut StdRng) {
    let base = Position {
        revision: Revision(random.random_range(1..60)),
        time_ms: random.random_range(0..2_000_000),
    };
    let id = ChainId { base, cluster_id: "7ab6271e-ca92-46c2-865a-39464a5ce2dd".parse().unwrap(), tag: 0 };
    std::fs::write(dir.join(base_name(id, false)), "xx").unwrap();
    let mut ends = vec![base; random.random_range(1..=2)];
    let mut to = base;
    for round in 0..120 {
        let fault = random.random_range(0..200);
        to.revision.0 += random.random_range(0..2);
        to.time_ms += if fault < 3 { 300_000 } else { random.random_range(1..30_000) };
        let kind = match fault {
            3 => Kind::Untimed,
            4 => Kind::Provisional,
            _ => Kind::Timed,
        };
        let mark = Mark::new(
            kind,
            Sum::default().with(b"xx"),
            Users { may_differ: fault == 5, digest: Some(round) },
            None,
        );
        ends.rotate_left(1);
        let from = std::mem::replace(&mut ends[0], to);
        let file = ChangeFile { from, to, mark, is_encrypted: false, bytes: 0, is_run: false };
        if fault != 6 {
            std::fs::write(dir.join(file.name(id)), if fault == 7 { "x" } else { "xx" }).unwrap();
        }
    }
}

/// Returns what a listing shows, and what a restore of `time_ms` decides by.
fn findings(chains: &[Chain], time_ms: u64) -> impl PartialEq + std::fmt::Debug + use<> {
    let ends = |chain: &Chain| {
        (
            chain.end(),
            chain.extent(),
            chain.last_restorable(),
            chain.last_final().map(|it| it.mark),
            chain.bytes(),
        )
    };
    let timeline = Timeline::new(chains.iter());
    let spans = timeline.at(time_ms).map(|it| (it.from, it.to, it.flaw(), it.contradicted_by.is_some()));
    (Vec::from_iter(chains.iter().map(ends)), holes(chains), Vec::from_iter(spans), timeline.around(time_ms))
}

#[tokio::test]
async fn outlines_are_short_and_decide_like_their_chains() {
    for seed in 0..60 {
        let mut random = StdRng::seed_from_u64(seed);
        let dir = tempfile::tempdir().unwrap();
        (0..3).for_each(|_| write_chain(dir.path(), &mut random));
        let directory = Destination::File(dir.path().to_owned());
        let indexed = index(&directory, PREFIX).await.unwrap();
        let chains = list(&directory, &batches(&directory, &indexed).concat()).await.unwrap();
        let time_ms = random.random_range(0..4_000_000);
        let outlines = outlines(&directory, &indexed, Some(time_ms)).await.unwrap();
        assert_eq!(findings(&outlines, time_ms), findings(&chains, time_ms), "seed {seed}");
        for (outline, chain) in outlines.iter().zip(&chains) {
            assert_eq!(expand(&directory, outline).await.unwrap().changes, chain.changes, "seed {seed}");
            assert!(chain.outline(&[]).changes.len() < chain.changes.len() / 2, "seed {seed}");
        }
    }
}
