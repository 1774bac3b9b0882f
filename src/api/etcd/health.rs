//! The health check of gRPC, and what clients ask an etcd for by HTTP.

use aspen_model::NodeState;
use aspen_model::messages::health::health_check_response::ServingStatus;
use aspen_model::messages::health::{HealthCheckRequest, HealthCheckResponse};

use super::{Caller, Etcd};
use crate::refusal::Refusal;

/// Whether the node serves.
pub(super) async fn check(
    etcd: Etcd,
    _: Caller,
    _: HealthCheckRequest,
) -> Result<HealthCheckResponse, Refusal> {
    let serves = etcd.api.cluster.status().state == NodeState::Serving;
    let status = if serves { ServingStatus::Serving } else { ServingStatus::NotServing };
    Ok(HealthCheckResponse { status: status.into() })
}
