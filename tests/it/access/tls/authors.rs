//! The authors of writes whose sender has no name in the cluster: the holder of a certificate, or of the
//! node's token.

use aspen_client::KvClient;
use aspen_client::token::HttpToken;
use aspen_model::Revision;

use super::{Authority, VALID, files, start, write_secret};
use crate::support::eventually;

/// Starts a node with this flag and the file `ca` or `token`, and returns the author of a put.
async fn author_of_a_put(flag: &str, file: &str, certificate: Option<&str>, token: Option<&str>) -> String {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let ca = Authority::new(dir, "ca");
    ca.issue(dir, "server", VALID);
    ca.issue(dir, "job", VALID);
    write_secret(&dir.join("token"), "a-token-of-enough-bytes");
    let node = start(dir, &[flag, dir.join(file).to_str().unwrap()]);
    let tls = files(dir, "ca", certificate);
    let mut builder =
        KvClient::builder().address(format!("https://{}", node.http()).parse().unwrap()).tls(tls);
    if let Some(token) = token {
        builder = builder.token(HttpToken::read(&dir.join(token)).unwrap());
    }
    let client = builder.build().unwrap();
    let authors = async || client.revision_authors(Revision(0), Revision(u64::MAX)).await;
    eventually("the cluster records authors", async || authors().await.is_ok()).await;
    client.put("a", "1").await.unwrap();
    authors().await.unwrap().author(Revision(2)).unwrap().to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_and_the_token_of_the_node_are_authors() {
    assert_eq!(author_of_a_put("--client-ca", "ca", Some("job"), None).await, "certificate job");
    assert_eq!(author_of_a_put("--http-token-file", "token", None, Some("token")).await, "node token");
}
