//! Puts each of etcd's methods under its [`Policy`].
//!
//! A unary call is authorized after its request has arrived. Its sender could otherwise hold the last byte back until after
//! a revocation.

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
    Box::new(move |etcd, caller, request| {
        let call = call.clone();
        let guarded = async move {
            let handler = |current| call(etcd.clone(), current, request);
            etcd.run_authorized(policy, caller.credentials(), handler).await?
        };
        guarded.boxed()
    })
}
