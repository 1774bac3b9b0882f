//! Recognizes the calls that may stay open for ever: streams, and calls that wait for a lock.

const PATHS: [&str; 6] = [
    "/watch",
    "/etcdserverpb.Watch/Watch",
    "/etcdserverpb.Lease/LeaseKeepAlive",
    "/v3lockpb.Lock/Lock",
    "/v3electionpb.Election/Campaign",
    "/v3electionpb.Election/Observe",
];

/// The paths in etcd's JSON gateway whose calls may stay open indefinitely, without their prefix `/v3/` or
/// `/v3beta/`.
const GATEWAY_PATHS: [&str; 5] =
    ["watch", "lease/keepalive", "lock/lock", "election/campaign", "election/observe"];

/// Whether a request to `path` may stay open indefinitely, because it is a stream or waits for a lock or an
/// election.
pub(crate) fn may_idle(path: &str) -> bool {
    let of_gateway = path.strip_prefix("/v3/").or_else(|| path.strip_prefix("/v3beta/"));
    of_gateway.is_some_and(|path| GATEWAY_PATHS.contains(&path)) || PATHS.contains(&path)
}
