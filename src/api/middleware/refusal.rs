//! Builds the response for a request that the middleware refuses.
//!
//! A request to etcd's API that has no valid token gets etcd's own error code and text, because etcd's
//! clients log in again only if they get those. Aspen also refuses for reasons that etcd lacks, such as a
//! missing node token or a revoked client. So Aspen's reason is sent in addition to etcd's text: in the gRPC
//! metadata `aspen-reason`, or in the field `aspen` of the JSON gateway's response.

use aspen_model::AuthError::{BadToken, NoUser, NotAdmitted};
use aspen_model::KvError;
use axum::Json;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use serde_json::json;
use tonic::Status;

use super::is_grpc;
use crate::Node;
use crate::admission::body::drain_refused;
use crate::auth::authenticate::Credentials;
use crate::call_kind::Way;
use crate::error::ApiError;
use crate::error::etcd::{error_form, refused, refused_as_json, with_reason};
use crate::etcd::ended_login;

/// Why a request does not reach its handler.
pub(super) enum Unadmitted {
    /// The node's standing refuses it, or keeps the node from confirming its credentials.
    Standing(ApiError),
    /// Its sender may not access this node.
    Sender(ApiError),
}

impl Unadmitted {
    pub(super) async fn refuse(self, node: Node, sender: &Credentials, request: Request) -> Response {
        let error = match self {
            Self::Standing(error) if sender.way.is_grpc() => return refused(error),
            Self::Standing(error) => {
                drain_refused(request).await;
                return refused_as_json(error);
            }
            Self::Sender(error) => error,
        };
        let is_grpc = is_grpc(request.headers());
        let is_of_etcd = sender.way != Way::Own;
        let cluster_check = node.own_cluster.check(&*node.api.cluster, request.headers());
        let is_for_other_cluster = !is_of_etcd && matches!(cluster_check, Err(ApiError::OtherCluster { .. }));
        if matches!(error, ApiError::Kv(KvError::Auth(BadToken))) {
            if sender.row.is_etcd_watch {
                return ended_login::cancel_watches(node, sender, request.into_body()).await;
            }
            // A client that misses this refusal would not know that it must log in again.
            if !is_grpc {
                drain_refused(request).await;
            }
        }
        match error {
            // A client must be able to tell this from a revocation, after which it need not try again.
            ApiError::Kv(KvError::Auth(NotAdmitted)) if is_for_other_cluster => {
                response(ApiError::NotAdmittedByOtherCluster, sender, is_grpc)
            }
            ApiError::Kv(error) if is_of_etcd && !is_grpc && error != NotAdmitted.into() => {
                refused_as_json(error.into())
            }
            error => response(error, sender, is_grpc),
        }
    }
}

/// Builds the response for `error`. It is etcd's if the request is for etcd's API, and `error` means that the
/// sender's token is missing, wrong or revoked.
pub(super) fn response(error: ApiError, sender: &Credentials, is_grpc: bool) -> Response {
    let refusal = ApiError::from(match error {
        _ if sender.way == Way::Own => return error.into_response_as(is_grpc),
        ApiError::Unauthorized { .. } if sender.token().is_none() => NoUser,
        ApiError::Unauthorized { .. } | ApiError::Kv(KvError::Auth(NotAdmitted)) => BadToken,
        _ => return error.into_response_as(is_grpc),
    });
    sender.trace.note_refusal(&refusal);
    let status = Status::from(refusal);
    if is_grpc {
        return refused(with_reason(status, error.to_string()).into());
    }
    let mut body = error_form(&status);
    body["aspen"] = json!(error.form().error);
    let (head, _) = refused_as_json(status.into()).into_parts();
    (head, Json(body)).into_response()
}
