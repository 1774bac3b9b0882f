//! Twenty tests as a user writes them on `aspen_embedded::testing`. `run.sh` runs all of them at once in one
//! process.
//!
//! All tests use the same keys and member IDs, but each has values of its own. A request that reached another
//! test's cluster would therefore show in the data.

use std::error::Error;
use std::ops::Range;
use std::time::Duration;

use aspen_embedded::KvClient;
use aspen_embedded::model::{KeyRange, RangeRequest};
use aspen_embedded::testing::Cluster;

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The longest wait for a member to apply the writes that it has missed.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

fn pairs(test: u64, numbers: Range<u64>) -> Vec<(String, String)> {
    numbers.map(|number| (format!("key/{number:02}"), format!("value {number} of test {test}"))).collect()
}

async fn write(client: &KvClient, pairs: Vec<(String, String)>) -> Outcome {
    for (key, value) in pairs {
        client.put(key, value).await?;
    }
    Ok(())
}

async fn read(client: &KvClient, request: RangeRequest) -> Outcome<Vec<(String, String)>> {
    let found = client.read(request).await?.range.kvs;
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    Ok(found.iter().map(|kv| (text(&kv.key), text(&kv.value))).collect())
}

fn all_keys() -> RangeRequest {
    KeyRange::prefix("key/").into()
}

/// Waits until a member's own copy has this data. A linearizable read might be served by the leader.
async fn await_local_data(client: &KvClient, expected: &[(String, String)]) -> Outcome {
    let deadline = tokio::time::Instant::now() + CATCH_UP_TIMEOUT;
    let mut polls = tokio::time::interval(POLL_INTERVAL);
    loop {
        let found = read(client, RangeRequest { serializable: true, ..all_keys() }).await?;
        if found == expected {
            return Ok(());
        }
        assert!(polls.tick().await < deadline, "a member has {found:?} instead of {expected:?}");
    }
}

async fn lone_node_has_only_its_own_writes(test: u64) -> Outcome {
    let cluster = Cluster::start(1).await?;
    assert!(read(cluster.client(), all_keys()).await?.is_empty());
    write(cluster.client(), pairs(test, 0..20)).await?;
    assert_eq!(read(cluster.client(), all_keys()).await?, pairs(test, 0..20));
    assert_eq!(cluster.client().status().await?.members.len(), 1);
    Ok(())
}

async fn restarted_member_gets_the_writes_that_it_missed(test: u64) -> Outcome {
    let mut cluster = Cluster::start(3).await?;
    write(cluster.client(), pairs(test, 0..10)).await?;

    let stopped = test % 3 + 1;
    cluster.stop_member(stopped).await?;
    write(cluster.client(), pairs(test, 10..20)).await?;
    cluster.start_member(stopped).await?;
    cluster.member(stopped).ready().await?;

    let expected = pairs(test, 0..20);
    for id in 1..=3 {
        let client = cluster.member(id).client();
        assert_eq!(read(client, all_keys()).await?, expected, "member {id}");
        await_local_data(client, &expected).await?;
    }
    Ok(())
}

/// Makes a module with one test of each kind for each number.
macro_rules! tests {
    ($($module:ident = $number:literal),*) => {$(
        mod $module {
            #[tokio::test]
            async fn lone_node_has_only_its_own_writes() -> super::Outcome {
                super::lone_node_has_only_its_own_writes(100 + $number).await
            }

            #[tokio::test]
            async fn restarted_member_gets_the_writes_that_it_missed() -> super::Outcome {
                super::restarted_member_gets_the_writes_that_it_missed($number).await
            }
        }
    )*};
}

tests!(t0 = 0, t1 = 1, t2 = 2, t3 = 3, t4 = 4, t5 = 5, t6 = 6, t7 = 7, t8 = 8, t9 = 9);
