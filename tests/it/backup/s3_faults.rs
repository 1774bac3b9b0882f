//! Backups to a store that misbehaves as Amazon S3 and caches can. tests/e2e/s3 has the tests with a real
//! store.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Bytes;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use tokio::net::TcpListener;

use crate::support::cluster::Cluster;
use crate::support::programs;

#[derive(Clone, Copy)]
enum Fault {
    Blanks,
    Absent,
    OtherRegion,
    Unresponsive,
}

#[derive(Default)]
struct Store {
    part: Bytes,
    steps: Vec<&'static str>,
}

impl Store {
    fn count(&self, step: &str) -> usize {
        self.steps.iter().filter(|seen| **seen == step).count()
    }

    fn serve(&mut self, step: &str, body: Bytes) -> Response {
        match step {
            "create" => {
                "<InitiateMultipartUploadResult><UploadId>1</UploadId></InitiateMultipartUploadResult>"
                    .into_response()
            }
            "part" => {
                self.part = body;
                [("etag", "1")].into_response()
            }
            "complete" => "<CompleteMultipartUploadResult/>".into_response(),
            "get" => {
                let (size, start) = (self.part.len(), self.part.len() - 64);
                ([("content-range", format!("bytes {start}-{}/{size}", size - 1))], self.part.slice(start..))
                    .into_response()
            }
            _ => StatusCode::NO_CONTENT.into_response(),
        }
    }
}

/// Runs a command against a store in which one step fails `times` times. Returns the exit code, the errors
/// and the store.
async fn run(
    cluster: &Cluster,
    line: &str,
    faulty: &'static str,
    fault: Fault,
    times: usize,
) -> (i32, String, Store) {
    let (listener, store) =
        (TcpListener::bind("127.0.0.1:0").await.unwrap(), Arc::new(Mutex::new(Store::default())));
    let (endpoint, shared) = (format!("http://{}", listener.local_addr().unwrap()), store.clone());
    let router = Router::new().fallback(async move |method: Method, uri: Uri, body: Bytes| {
        let step = match (method.as_str(), uri.to_string().contains("uploadId")) {
            ("POST", false) => "create",
            ("POST", true) => "complete",
            ("PUT", _) => "part",
            ("DELETE", false) => "delete",
            ("DELETE", true) => "abort",
            _ => "get",
        };
        {
            let mut store = shared.lock().unwrap();
            store.steps.push(step);
            if step != faulty || store.count(step) > times {
                return store.serve(step, body);
            }
        }
        match fault {
            Fault::Blanks => "<?xml version=\"1.0\"?>\n  ".into_response(),
            Fault::Absent => StatusCode::NOT_FOUND.into_response(),
            Fault::OtherRegion => {
                (StatusCode::MOVED_PERMANENTLY, [("x-amz-bucket-region", "eu-north-1")]).into_response()
            }
            Fault::Unresponsive => std::future::pending().await,
        }
    });
    tokio::spawn(async move { axum::serve(listener, router).await });
    let mut command = programs::aspen();
    command.args(["--addr", &cluster.nodes[0].http().to_string()]).args(line.split(' '));
    command.envs([
        ("AWS_ENDPOINT_URL", &*endpoint),
        ("AWS_ACCESS_KEY_ID", "id"),
        ("AWS_SECRET_ACCESS_KEY", "secret"),
    ]);
    let output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let store = std::mem::take(&mut *store.lock().unwrap());
    (output.status.code().unwrap(), String::from_utf8(output.stderr).unwrap(), store)
}

#[tokio::test(flavor = "multi_thread")]
async fn late_results_of_an_upload_are_awaited_and_delete_nothing() {
    let cluster = Cluster::start(1, &[]).await;
    for (step, fault) in [("complete", Fault::Blanks), ("get", Fault::Absent)] {
        let (code, said, store) = run(&cluster, "backup s3://b/", step, fault, 1).await;
        assert_eq!((code, store.count(step), store.count("delete")), (0, 2, 0), "{said}");
    }
    let lasting = |step, fault| run(&cluster, "backup s3://b/ --timeout 3", step, fault, usize::MAX);
    let (blanks, lost, (code, said, store)) = tokio::join!(
        lasting("complete", Fault::Blanks),
        lasting("complete", Fault::Unresponsive),
        lasting("get", Fault::Absent)
    );
    assert_eq!((blanks.0, lost.0), (0, 0), "the object was not read back: {}{}", blanks.1, lost.1);
    assert!(code == 3 && said.contains("does not show the object") && store.count("delete") == 0, "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn timeout_ends_each_kind_of_request_to_an_unresponsive_store() {
    let cluster = Cluster::start(1, &[]).await;
    let check = async |(words, step): (&str, &'static str)| {
        let line = format!("backup --timeout 4 {words}");
        let (code, said, store) = run(&cluster, &line, step, Fault::Unresponsive, usize::MAX).await;
        assert!(
            code == 3 && said.contains("did not respond within 4s") && store.count(step) == 1,
            "{step}: {said}"
        );
    };
    let uploads = ["create", "part", "get"].map(|step| ("s3://b/", step));
    let reads = [("--list s3://b/", "get"), ("--check s3://b/k", "get")];
    futures::future::join_all(uploads.into_iter().chain(reads).map(&check)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn redirect_names_the_region_of_the_bucket() {
    let cluster = Cluster::start(1, &[]).await;
    let (code, said, _) = run(&cluster, "backup --list s3://b/", "get", Fault::OtherRegion, usize::MAX).await;
    assert!(code == 4 && said.contains("region eu-north-1") && said.contains("--s3-region"), "{said}");
}
