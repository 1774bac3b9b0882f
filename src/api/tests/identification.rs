//! A request is identified once, and a revocation still takes effect after each of its waits.

use std::convert::Infallible;
use std::sync::atomic::Ordering;

use aspen_access::Configured;
use aspen_client::token::HttpToken;
use aspen_model::PutRequest;
use bytes::Bytes;
use futures::stream;
use prost::Message;

use super::*;

fn api_with_token(kv: FakeStore) -> Api {
    Api::new(ApiState { access: with_token(), ..state(kv) })
}

fn revoke_token(access: &AccessList) {
    let tokens = vec![HttpToken::new("fedcba9876543210").unwrap()];
    access.reload(Configured { tokens, ..Configured::default() }).unwrap();
}

/// A request with the node's token. Its body is one that the routes for keys accept.
fn request(method: &str, path: &str) -> Request<Bytes> {
    const JSON: &str = "application/json";
    let put = PutRequest::new("a", "").encode_to_vec();
    let (kind, body) = match path {
        "/read" => (JSON, r#"{"get":{"key":"a"}}"#.into()),
        "/write" => (JSON, r#"{"put":{"key":"a","value":""}}"#.into()),
        "/leases" => (JSON, r#"{"ttl_s":60}"#.into()),
        "/v3/kv/put" | "/v3/kv/range" => (JSON, r#"{"key":"YQ=="}"#.into()),
        "/etcdserverpb.KV/Put" | "/etcdserverpb.KV/Range" => {
            ("application/grpc", [&[0, 0, 0, 0, u8::try_from(put.len()).unwrap()], &put[..]].concat().into())
        }
        _ if path.contains('.') => ("application/grpc", vec![0; 5].into()),
        _ => (JSON, "{}".into()),
    };
    let query = if ["/watch", "/value"].contains(&path) { "?key=a" } else { "" };
    let request =
        Request::builder().method(method).uri(path.replace("{id}", "2").replace(['{', '}'], "") + query);
    request.header("token", TOKEN).header(header::CONTENT_TYPE, kind).body(body).unwrap()
}

async fn is_refused(api: Api, request: Request<Body>) -> bool {
    let response = over(api, connection_of(0)).oneshot(request).await.unwrap();
    response.status() == 401 || response.headers().get("grpc-status").is_some_and(|code| code == "16")
}

#[tokio::test]
async fn no_route_identifies_its_sender_twice() {
    let api = api_with_token(FakeStore::default());
    let router = over(api.clone(), connection_of(0));
    let mut routes: Vec<_> = etcd_paths().into_iter().map(|path| ("POST".to_owned(), path, 1)).collect();
    for (path, methods) in answer(&router, get("/openapi.json")).await.1["paths"].as_object().unwrap() {
        for (method, operation) in methods.as_object().unwrap() {
            let needs_token = operation["security"] != json!([]) || path.starts_with("/v3/");
            routes.push((method.to_uppercase(), path.clone(), usize::from(needs_token)));
        }
    }
    for (method, path, count) in routes {
        status_of(&router, request(&method, &path).map(Body::from)).await;
        assert_eq!(api.shared.identified_count.swap(0, Ordering::Relaxed), count, "{method} {path}");
    }
}

#[tokio::test]
async fn token_that_is_revoked_while_the_body_arrives_is_refused() {
    for path in [
        "/write",
        "/read",
        "/history",
        "/transfer-leader",
        "/v3/kv/put",
        "/v3/kv/range",
        "/v3/watch",
        "/v3/cluster/member/list",
        "/etcdserverpb.KV/Put",
        "/etcdserverpb.KV/Range",
        "/etcdserverpb.Cluster/MemberList",
    ] {
        let api = api_with_token(FakeStore::default());
        assert!(!is_refused(api.clone(), request("POST", path).map(Body::from)).await, "{path}");
        let access = api.shared.api.access.clone();
        let revoking = |body| {
            Body::from_stream(stream::once(async move {
                revoke_token(&access);
                Ok::<Bytes, Infallible>(body)
            }))
        };
        assert!(is_refused(api, request("POST", path).map(revoking)).await, "{path}");
    }
}

#[tokio::test]
async fn token_that_is_revoked_while_a_backup_is_read_is_refused() {
    let store = FakeStore::yielding();
    let started = store.started.clone();
    let api = api_with_token(store);
    let mut refused = Box::pin(is_refused(api.clone(), request("GET", "/backup").map(Body::from)));
    assert!(futures::poll!(&mut refused).is_pending());
    started.notified().now_or_never().expect("the read has begun");
    revoke_token(&api.shared.api.access);
    assert!(refused.await);
}
