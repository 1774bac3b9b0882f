//! Serves methods as JSON, as etcd's gateway does.

use std::convert::Infallible;
use std::sync::Arc;

use aspen_model::limits;
use axum::Json;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde_json::json;
use tonic::Status;

use super::method::{Method, Streaming, Unary, begin, run};
use super::status::http_code;
use super::{Credentials, Etcd, Refusal, json};
use crate::api::body::{BodyBudget, RawBody};
use crate::api::reply;

pub(super) async fn unary(
    etcd: Etcd,
    method: &Arc<Method>,
    call: &Unary,
    sender: &Credentials,
    request: Request,
) -> Response {
    let (messages, held) = match messages(&etcd, method, request).await {
        Ok(messages) => messages,
        Err(refused) => return refused,
    };
    let answered = async {
        let [message] = <[Bytes; 1]>::try_from(messages).map_err(|_| {
            Status::invalid_argument("the body has several JSON messages; send one per request")
        })?;
        let (answer, share) = run(&etcd, sender, message, call).await?;
        drop(held);
        let (method, reply_bytes) = (method.clone(), answer.message().len());
        let write = move || json::encode(&method.response, answer.message()).to_string().into_bytes();
        Ok::<_, Refusal>(reply::json(reply::write_out(reply_bytes, write).await?, share))
    };
    answered.await.unwrap_or_else(refused)
}

/// The body holds all requests, and each response is a line.
pub(super) async fn streaming(
    etcd: Etcd,
    method: &Arc<Method>,
    call: &Streaming,
    sender: &Credentials,
    request: Request,
) -> Response {
    let (messages, held) = match messages(&etcd, method, request).await {
        Ok(messages) => messages,
        Err(refused) => return refused,
    };
    // Requests that wait for their turn take memory, which is given back after the last one.
    let requests = stream::unfold((messages.into_iter(), held), |(mut messages, held)| async move {
        Some((Ok(messages.next()?), (messages, held)))
    });
    let responses = match begin(etcd, sender, requests.boxed(), call).await {
        Ok(responses) => responses,
        Err(refusal) => return refused(refusal),
    };
    let method = method.clone();
    let lines = responses.map(move |message| {
        let line = match message {
            Ok(message) => json!({ "result": json::encode(&method.response, &message) }),
            Err(refusal) => json!({ "error": error_form(&refusal.into()) }),
        };
        Ok::<_, Infallible>(format!("{line}\n"))
    });
    ([(header::CONTENT_TYPE, "application/json")], Body::from_stream(lines)).into_response()
}

/// Reads the messages of a request's body.
async fn messages(
    etcd: &Etcd,
    method: &Method,
    mut request: Request,
) -> Result<(Vec<Bytes>, BodyBudget), Response> {
    let body = RawBody::take(&mut request, etcd, method.max_bytes(limits::HTTP_BODY_MAX_BYTES)).await;
    let RawBody { bytes, held } = body.map_err(IntoResponse::into_response)?;
    let messages = json::decode(&method.request, &bytes);
    Ok((messages.map_err(|reason| refused(Status::invalid_argument(reason).into()))?, held))
}

fn error_form(status: &Status) -> serde_json::Value {
    let (text, code) = (status.message(), status.code() as i32);
    json!({ "error": text, "message": text, "code": code, "grpc_code": code })
}

pub(in crate::api) fn refused(refusal: Refusal) -> Response {
    let status: &Status = &refusal.into();
    (http_code(status.code()), Json(error_form(status))).into_response()
}
