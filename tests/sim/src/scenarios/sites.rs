//! Three voters far apart, whose followers commit and acknowledge writes by themselves.

use std::time::{Duration, Instant};

use aspen_model::{NodeId, RangeRequest, Request};
use aspen_raft::backend::KeyValueStore;
use futures::FutureExt;
use futures::future::BoxFuture;

use super::mixed;
use crate::chance;
use crate::nemesis::Fault;
use crate::network::{ClientReply, ClientRequest, Weather};
use crate::scenario::{Run, Scenario};
use crate::settings::Settings;
use crate::world::Violation;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "sites",
    purpose: "three distant voters, whose followers commit writes by themselves",
    settings,
    script,
};

/// The delay of every message while a write is timed.
const ONE_WAY_MS: u64 = 100;

/// Writes of which the fastest counts. The first ones wait for a connection and for the version.
const ATTEMPTS: u32 = 4;

fn settings() -> Settings {
    Settings {
        voters: 3,
        clients: 4,
        think_ms: (5, 40),
        faulty_ms: 3_000,
        fault_every_ms: (100, 600),
        faults: vec![
            Fault::LeaderCrash,
            Fault::PowerCut,
            Fault::PowerCut,
            Fault::Blackout,
            Fault::Pause,
            Fault::DiskStall,
            Fault::Isolation,
            Fault::OneWayCut,
            Fault::Duplication,
            Fault::Reordering,
            Fault::SlowNode,
            Fault::Join,
            Fault::Replace,
            Fault::HandOver,
        ],
        election_ms: (400, 600),
        delay_ms: chance::one_of(&[(3, 12), (10, 40)]),
        sync_ms: chance::one_of(&[(1, 3), (1, 10), (5, 60)]),
        ..mixed::settings()
    }
}

fn script(run: Run) -> BoxFuture<'static, Result<(), Violation>> {
    async move {
        run.form_newest().await?;
        if run.cluster.settings().sync_ms.1 <= 10 {
            write_takes_one_round_trip(&run).await?;
            leader_reads_what_a_follower_acknowledged(&run).await?;
        }
        let clients = run.start_clients();
        run.torment().await?;
        run.finish(clients).await
    }
    .boxed()
}

/// Time is virtual, so this counts round trips and no machine's speed.
async fn write_takes_one_round_trip(run: &Run) -> Result<(), Violation> {
    let follower = (1..=3).map(NodeId).find(|id| Some(*id) != run.cluster.leader()).expect("two follow");
    *run.cluster.network().weather() = Weather::fair((ONE_WAY_MS, ONE_WAY_MS));
    let round_trip = Duration::from_millis(2 * ONE_WAY_MS);
    // The client is one more round trip away from its node.
    let bound = round_trip + round_trip * 115 / 100;
    let mut fastest = Duration::MAX;
    for _ in 0..ATTEMPTS {
        let (write, began) =
            (ClientRequest::Write(Request::put("live/timed", vec![u8::MAX; 8])), Instant::now());
        if let Ok(ClientReply::Written(Ok(_))) =
            run.cluster.network().ask(follower, &write, round_trip * 10).await
        {
            fastest = fastest.min(began.elapsed());
        }
        if fastest <= bound {
            *run.cluster.network().weather() = Weather::fair(run.cluster.settings().delay_ms);
            return Ok(());
        }
    }
    let what = format!("a write at node {follower} takes more than one round trip to the leader");
    Err(Violation::new("one round trip", what, format!("{bound:?}"), format!("{fastest:?}")))
}

/// One follower commits a write while the leader cannot hear it. The other confirms a read before it has
/// flushed that write. Random faults rarely bring this about.
async fn leader_reads_what_a_follower_acknowledged(run: &Run) -> Result<(), Violation> {
    const KEY: &str = "live/acknowledged";
    let (cluster, mut machines) = (&run.cluster, run.cluster.machines());
    machines.sort_by_key(|machine| Some(machine.id()) != cluster.leader());
    let [leader, writer, slow] = &machines[..] else { panic!("this scenario begins with three machines") };
    *cluster.network().weather() = Weather::fair((ONE_WAY_MS, ONE_WAY_MS));
    slow.set_sync_ms((10 * ONE_WAY_MS, 10 * ONE_WAY_MS));
    let write = writer.in_process(|node| async move {
        node.services.kv.write(Request::put(KEY, vec![u8::MAX; 8]).into()).await.is_ok()
    });
    let cut = async {
        madsim::time::sleep(Duration::from_millis(ONE_WAY_MS * 3 / 2)).await;
        cluster.network().weather().cut(writer.id(), leader.id());
    };
    let (is_written, ()) = futures::join!(write, cut);
    let read = leader.in_process(|node| async move {
        node.services.kv.read(RangeRequest::get(KEY)).await.is_ok_and(|reply| reply.range.kvs.is_empty())
    });
    let is_missing = read.await;
    slow.set_sync_ms(cluster.settings().sync_ms);
    *cluster.network().weather() = Weather::fair(cluster.settings().delay_ms);
    if (is_written, is_missing) == (Some(true), Some(true)) {
        let what = "a read at the leader misses a write that a follower has acknowledged";
        return Err(Violation::new("client oracle", what, KEY, "no key"));
    }
    Ok(())
}
