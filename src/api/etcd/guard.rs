//! Enforces the [`Policy`](crate::policy::Policy) of each of etcd's methods, which says who may call it.
//!
//! A unary call is authorized only after its whole request has arrived. Otherwise a sender could delay the
//! last byte until its permissions were revoked, and still be served.

use std::sync::Arc;

use futures::FutureExt;

use super::method::{Call, Handler, Method};

/// Wraps a method's handler so that it enforces the policy of its row.
pub(super) fn guarded(method: Method) -> Method {
    let handler = match method.handler {
        handler if method.row.policy.is_admission() => handler,
        Handler::Unary(call) => Handler::Unary(guard(call)),
        Handler::Streaming(call) => Handler::Streaming(guard(call)),
    };
    Method { handler, ..method }
}

fn guard<Q: Send + 'static, A: Send + 'static>(call: Call<Q, A>) -> Call<Q, A> {
    let call = Arc::new(call);
    Box::new(move |node, caller, request| {
        let call = call.clone();
        let guarded = async move {
            let handler = |current| call(node.clone(), current, request);
            node.run_authorized(&caller, handler).await?
        };
        guarded.boxed()
    })
}
