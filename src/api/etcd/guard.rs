//! Enforces the [`Policy`] of each of etcd's methods, which says who may call it.
//!
//! A unary call is authorized only after its whole request has arrived. Otherwise a sender could delay the
//! last byte until its permissions were revoked, and still be served.

use std::sync::Arc;

use futures::FutureExt;

use super::method::{Call, Handler, Method};
use crate::auth::policy::Policy;

/// Wraps a method's handler so that it enforces the policy for `name`.
pub(super) fn guarded(name: &str, method: Method) -> Method {
    let policy = Policy::of_method(name);
    let handler = match method.handler {
        handler if policy == Policy::ADMISSION => handler,
        Handler::Unary(call) => Handler::Unary(guard(policy, call)),
        Handler::Streaming(call) => Handler::Streaming(guard(policy, call)),
    };
    Method { handler, ..method }
}

fn guard<Q: Send + 'static, A: Send + 'static>(policy: Policy, call: Call<Q, A>) -> Call<Q, A> {
    let call = Arc::new(call);
    Box::new(move |node, caller, request| {
        let call = call.clone();
        let guarded = async move {
            let handler = |current| call(node.clone(), current, request);
            node.run_authorized(policy, caller.credentials(), handler).await?
        };
        guarded.boxed()
    })
}
