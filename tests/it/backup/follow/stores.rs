//! An S3 store that is full, archives objects, or is away behind its proxy.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::extract::Query;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use tokio::net::TcpListener;

use super::{Follower, Site, keys, put};
use crate::support::cluster::Cluster;
use crate::support::wait_until;

#[derive(Default)]
pub(super) struct Store {
    pub(super) objects: BTreeMap<String, Bytes>,
    part: Bytes,
    /// The status and the body that writes get.
    refusal: Option<(u16, &'static str)>,
    refused: usize,
    archived: Vec<String>,
    /// How many names the store has sent in listings.
    pub(super) listed: usize,
    /// How often each object was requested.
    pub(super) reads: HashMap<String, usize>,
    pub(super) loses_next_put: bool,
    pub(super) ignores_start_after: bool,
    /// A page of a listing is refused if it would have this name.
    pub(super) unlistable: Option<String>,
    /// Whether a listing that begins before the names of a single chain is empty. SeaweedFS ends a listing
    /// when it meets many deleted names.
    ends_searches: bool,
}

impl Store {
    fn list(&mut self, prefix: &str, query: &HashMap<String, String>) -> Response {
        let start_after = query.get("start-after").filter(|_| !self.ignores_start_after);
        let after = query.get("continuation-token").or(start_after);
        let count = query.get("max-keys").map_or(100, |count| count.parse().unwrap());
        let mut rest = self.objects.iter().filter(|(key, _)| key.starts_with(prefix) && Some(*key) > after);
        if self.ends_searches && !prefix.contains('Z') {
            return "<ListBucketResult></ListBucketResult>".into_response();
        }
        let page: Vec<_> = rest.by_ref().take(count).collect();
        if page.iter().any(|(key, _)| Some(*key) == self.unlistable.as_ref()) {
            return (StatusCode::FORBIDDEN, "<Error><Code>AccessDenied</Code></Error>").into_response();
        }
        self.listed += page.len();
        let rows = page
            .iter()
            .map(|(key, it)| format!("<Contents><Key>{key}</Key><Size>{}</Size></Contents>", it.len()));
        let token = rest
            .next()
            .map(|_| format!("<NextContinuationToken>{}</NextContinuationToken>", page[count - 1].0));
        format!("<ListBucketResult>{}</ListBucketResult>", String::from_iter(rows.chain(token)))
            .into_response()
    }

    fn serve(
        &mut self,
        method: &str,
        key: String,
        query: &HashMap<String, String>,
        start: usize,
        body: Bytes,
    ) -> Response {
        let answer =
            |status, text: &str| (StatusCode::from_u16(status).unwrap(), text.to_owned()).into_response();
        if let ("PUT" | "POST", Some((status, text))) = (method, self.refusal) {
            self.refused += 1;
            return answer(status, text);
        }
        if let Some(prefix) = query.get("prefix") {
            return self.list(prefix, query);
        }
        match (method, query.contains_key("uploadId")) {
            ("POST", false) => {
                return answer(
                    200,
                    "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>",
                );
            }
            ("PUT", true) => self.part = body,
            ("POST", true) => drop(self.objects.insert(key, self.part.clone())),
            ("PUT", false) if self.loses_next_put => self.loses_next_put = false,
            ("PUT", false) => drop(self.objects.insert(key, body)),
            ("DELETE", _) => drop(self.objects.remove(&key)),
            _ if self.archived.contains(&key) => {
                return answer(403, "<Error><Code>InvalidObjectState</Code></Error>");
            }
            _ => {
                *self.reads.entry(key.clone()).or_default() += 1;
                let Some(object) = self.objects.get(&key) else {
                    return answer(404, "<Error><Code>NoSuchKey</Code></Error>");
                };
                let range = format!("bytes {start}-{}/{}", object.len() - 1, object.len());
                return (StatusCode::PARTIAL_CONTENT, [("content-range", range)], object.slice(start..))
                    .into_response();
            }
        }
        ([("etag", "1")], "<CompleteMultipartUploadResult/>").into_response()
    }
}

/// Returns the flags that name the store.
pub(super) async fn start(site: &Site, store: Arc<Mutex<Store>>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let flags =
        format!("s3://b/ --s3-endpoint http://{} --s3-credentials-file s3", listener.local_addr().unwrap());
    std::fs::write(site.0.path().join("s3"), "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret").unwrap();
    let router =
        Router::new().fallback(async move |method: Method, uri: Uri, headers: HeaderMap, body: Bytes| {
            let range = headers.get("range").map_or("bytes=0-", |range| range.to_str().unwrap());
            let start = range.split(['=', '-']).nth(1).unwrap().parse().unwrap();
            let (key, query) =
                (uri.path().trim_start_matches("/b/").to_owned(), Query::try_from_uri(&uri).unwrap());
            store.lock().unwrap().serve(method.as_str(), key, &query, start, body)
        });
    tokio::spawn(async move { axum::serve(listener, router).await });
    flags
}

#[tokio::test(flavor = "multi_thread")]
async fn command_outlasts_a_full_absent_or_archived_store() {
    const FULL: (u16, &str) = (507, "<Error><Code>XMinioStorageFull</Code></Error>");
    let (site, cluster, shared) = (Site::new(), Cluster::start(1, &[]).await, Arc::<Mutex<Store>>::default());
    let (location, store) = (start(&site, shared.clone()).await, || shared.lock().unwrap());
    let follow =
        |flags| Follower::start(site.command(&cluster, &format!("backup --follow {location} {flags}")));
    let mut follower = follow("");
    let first = follower.await_line("started");
    for (key, refusal) in
        [("a", FULL), ("b", (404, "<html/>")), ("c", (403, "<Error><Code>QuotaExceeded</Code></Error>"))]
    {
        store().refused = 0;
        store().refusal = Some(refusal);
        let end = format!(".{:012}-", put(&cluster, key).await);
        wait_until("the command has tried again", || store().refused > 1);
        store().refusal = None;
        wait_until("the put is stored", || store().objects.keys().any(|name| name.contains(&end)));
    }
    store().archived.push(format!("{}.backup", first.trim_start_matches("s3://b/")));
    assert_eq!(follower.await_line("archived"), first);
    follower.await_line("started");
    follower.stop();

    store().refusal = Some(FULL);
    assert_eq!(follow("--keep 1").await_line("deleted"), first);
    assert_eq!(keys(&site.restore(&location).await).await, ["a", "b", "c"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn chain_that_a_restore_would_not_find_is_not_called_restorable() {
    let (site, cluster, store) = (Site::new(), Cluster::start(1, &[]).await, Arc::<Mutex<Store>>::default());
    let location = start(&site, store.clone()).await;
    let notes = site.0.path().join("notes");
    let mut command = site.command(&cluster, &format!("backup --follow {location}"));
    command.stderr(std::fs::File::create(&notes).unwrap());
    let mut follower = Follower::start(command);
    let restorable_ms = || site.run(&cluster, "status")["backups"]["chain_restorable_ms"].as_u64();
    follower.await_line("started");
    wait_until("the chain is restorable", || restorable_ms() > Some(0));

    store.lock().unwrap().ends_searches = true;
    put(&cluster, "a").await;
    follower.signal("USR1");
    let chain = follower.await_line("started");
    wait_until("the chain is not restorable", || restorable_ms() == Some(0));
    let said = std::fs::read_to_string(&notes).unwrap();
    assert!(said.contains("lacks the newest chain") && said.contains(&chain), "{said}");
    assert_eq!(keys(&site.restore(&location.replace("s3://b/", &chain)).await).await, ["a"]);

    store.lock().unwrap().ends_searches = false;
    follower.signal("USR1");
    wait_until("the chain is restorable again", || restorable_ms() > Some(0));
}

#[tokio::test(flavor = "multi_thread")]
async fn writer_that_missed_many_chains_stores_new_changes_where_a_restore_looks() {
    let (site, cluster, store) = (Site::new(), Cluster::start(1, &[]).await, Arc::<Mutex<Store>>::default());
    let location = start(&site, store.clone()).await;
    let follow =
        |flags| Follower::start(site.command(&cluster, &format!("backup --follow {location} {flags}")));
    let mut paused = follow("");
    let first = paused.await_line("started");
    paused.signal("STOP");
    // Full backups are throttled to one a second, so these take longer than a writer may be behind.
    let mut other = follow("--full-every 1s");
    for _ in 0..13 {
        other.await_line("started");
    }
    other.stop();

    let end = format!(".{:012}-", put(&cluster, "newest").await);
    paused.signal("CONT");
    assert_eq!(paused.await_line("later chains"), first);
    assert_ne!(paused.await_line("resumed"), first);
    paused.stop();
    let stem = first.trim_start_matches("s3://b/");
    assert!(!store.lock().unwrap().objects.keys().any(|name| name.starts_with(stem) && name.contains(&end)));
    assert_eq!(keys(&site.restore(&location).await).await, ["newest"]);
}
