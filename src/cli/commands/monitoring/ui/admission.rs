//! Decides who may use the port of `aspen ui --serve`, whose requests get the user's credentials.
//!
//! The port has no secret. One in the URL would be visible in the browser's arguments, and a cookie would be
//! sent to every other port of the host. The kernel says which user has connected, and the browser says which
//! page has caused a request.
//!
//! # Invariants
//!
//! A request is admitted only if the user who runs this process has sent it, and no page of another origin
//! has caused it. A user who cannot be identified is refused.

use std::net::SocketAddr;

use aspen_access::peer_uid::{SocketOwner, is_own_user};
use aspen_model::code;
use aspen_model::json::ErrorBody;
use hyper::HeaderMap;
use tokio::net::TcpStream;

/// Checks that the user who runs this process has opened the connection. Root is no exception, because a
/// daemon may connect for others.
#[expect(clippy::result_large_err, reason = "the caller returns the error as its answer")]
pub(super) async fn check_user(stream: &TcpStream) -> Result<(), ErrorBody> {
    let message = match async { SocketOwner::of(stream)?.user().await }.await {
        Ok(user) if is_own_user(user) => return Ok(()),
        Ok(_) => "this port serves only the Unix user who runs `aspen ui --serve`".to_owned(),
        Err(error) => format!("cannot find out which Unix user has connected: {error}"),
    };
    let action = "run `aspen ui --serve` on the browser's computer, as the browser's user, and without sudo";
    Err(ErrorBody::new(code::NOT_OPERATOR, message, action))
}

/// Checks that a request comes from the console's own page, from the address bar, or from no browser.
pub(super) fn check_page(headers: &HeaderMap, own: SocketAddr) -> Result<(), Box<ErrorBody>> {
    let all_are = |name: &str, allowed: &[&str]| {
        headers
            .get_all(name)
            .iter()
            .all(|value| allowed.iter().any(|text| value.as_bytes() == text.as_bytes()))
    };
    let (host, origin) = (own.to_string(), format!("http://{own}"));
    // Any name is refused, because a page can make its own name resolve to this port (DNS rebinding). That
    // includes `localhost`, where another user can serve a page on the same port of `::1`.
    let message = if !headers.contains_key("host") || !all_are("host", &[host.as_str()]) {
        "the request is addressed to another host than this port's"
    } else if !all_are("origin", &[origin.as_str()]) || !all_are("sec-fetch-site", &["none", "same-origin"]) {
        "another web page has caused this request"
    } else {
        return Ok(());
    };
    let action = format!("enter {origin}/ in the browser's address bar");
    Err(Box::new(ErrorBody::new("not_from_pages", message, &action)))
}
