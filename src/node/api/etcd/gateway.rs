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

use super::method::{Handler, Messages, Method, begin, run_unary};
use super::status::http_code;
use super::{Credentials, Etcd, Refusal, json};
use crate::api::body::RawBody;
use crate::api::reply;

pub(super) async fn serve(
    etcd: Etcd,
    method: &Arc<Method>,
    sender: &Credentials,
    mut request: Request,
) -> Response {
    match RawBody::take(&mut request, &etcd, method.max_bytes(limits::HTTP_BODY_MAX_BYTES)).await {
        Ok(body) => answer(etcd, method.clone(), sender, body).await.unwrap_or_else(refused),
        Err(error) => error.into_response(),
    }
}

async fn answer(
    etcd: Etcd,
    method: Arc<Method>,
    sender: &Credentials,
    body: RawBody,
) -> Result<Response, Refusal> {
    let RawBody { bytes, held } = body;
    let messages = json::decode(&method.request, &bytes).map_err(Status::invalid_argument)?;
    drop(bytes);
    match &method.handler {
        Handler::Unary(call) => {
            let [message] = <[Bytes; 1]>::try_from(messages).map_err(|_| {
                Status::invalid_argument("the body has several JSON messages; send one per request")
            })?;
            let (answer, share) = run_unary(&etcd, sender, message, call).await?;
            drop(held);
            let reply_bytes = answer.message().len();
            let write = move || json::encode(&method.response, answer.message()).to_string().into_bytes();
            Ok(reply::json(reply::write_out(reply_bytes, write).await?, share))
        }
        Handler::Streaming(call) => {
            // The body holds all requests. Their memory is given back after the last one.
            let requests = stream::unfold((messages.into_iter(), held), |(mut messages, held)| async move {
                Some((Ok(messages.next()?), (messages, held)))
            });
            Ok(as_lines(begin(etcd, sender, requests.boxed(), call).await?, method))
        }
    }
}

fn as_lines(responses: Messages<Bytes>, method: Arc<Method>) -> Response {
    let lines = responses.map(move |message| {
        let line = match message {
            Ok(message) => json!({ "result": json::encode(&method.response, &message) }),
            Err(refusal) => json!({ "error": error_form(&refusal.into()) }),
        };
        Ok::<_, Infallible>(format!("{line}\n"))
    });
    ([(header::CONTENT_TYPE, "application/json")], Body::from_stream(lines)).into_response()
}

fn error_form(status: &Status) -> serde_json::Value {
    let (text, code) = (status.message(), status.code() as i32);
    json!({ "error": text, "message": text, "code": code, "grpc_code": code })
}

pub(in crate::api) fn refused(refusal: Refusal) -> Response {
    let status: &Status = &refusal.into();
    (http_code(status.code()), Json(error_form(status))).into_response()
}
