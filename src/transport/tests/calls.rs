//! What a failed call says about its request.

use std::time::Duration;

use aspen_model::NodeId;

use super::follower::Follower;
use super::support::PATIENCE;
use crate::peer::connection::call::{CallError, Callee, call};
use crate::peer::connection::links::ConnectionClass;
use crate::wire::messages::AskMembers;

async fn failure(callee: Callee<'_>, timeout: Duration) -> CallError {
    call(callee, timeout, |client| async move { client.rpc(AskMembers).await }).await.unwrap_err()
}

#[tokio::test]
async fn a_request_counts_as_not_sent_only_if_it_had_no_stream() {
    let follower = Follower::start().await;
    let dialer = &follower.node.transport;
    // The follower accepts no connection yet, so the timeout has to end the wait for the dial.
    let error = failure(dialer.callee(NodeId(2)), Duration::from_millis(20)).await;
    assert!(matches!(error, CallError::TimedOut(_)), "{error:?}");

    let (dialed, accepted) =
        tokio::join!(dialer.connection(NodeId(2), ConnectionClass::Control), follower.welcome());
    let connection = dialed.unwrap();
    let callee = || Callee::Connected(&connection);
    let drop_request = async { drop(accepted.accept_bi().await.unwrap()) };
    let (error, ()) = tokio::join!(failure(callee(), PATIENCE), drop_request);
    assert!(matches!(error, CallError::Interrupted(_)), "{error:?}");

    assert_eq!(failure(callee(), Duration::from_millis(20)).await.to_string(), "no answer within 20 ms");

    connection.close(0_u32.into(), b"done");
    let error = failure(callee(), PATIENCE).await;
    assert!(matches!(error, CallError::NotSent(_)), "{error:?}");
}
