//! The loads, their names and their sizes.

pub mod kubernetes;
pub mod leases;
pub mod small;
pub mod watchers;

use std::time::Duration;

use etcd_client::{Client, KvClient};

use self::kubernetes::{LISTED_OBJECTS, PAGE_OBJECTS};
use self::leases::LEASES;
use self::small::KEYS;
use self::watchers::WATCHERS;

/// Requests in flight, where a load's name gives no number.
pub const IN_FLIGHT: usize = 64;

/// Above the largest page of a list and the largest batch of events.
const MESSAGE_MAX_BYTES: usize = 256 * 1024 * 1024;

/// A load. A number says how many requests are in flight, unless it is described otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    Put(usize),
    Get(usize),
    StaleGet(usize),
    /// A range over all small keys that asks only for their number.
    Count(usize),
    /// A range over all small keys with a filter that none of them passes.
    Filter(usize),
    /// One step of growth, counted from 1.
    Create(u64),
    Update,
    /// The updates, while one client lists their objects again and again.
    UpdateBesideLists,
    Event,
    List,
    Lease(leases::Step),
}

/// How long and how large the loads are.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Of a load that has no count.
    pub duration: Duration,
    /// Objects that the updates change.
    pub objects: u64,
    /// Objects that one step of growth creates.
    pub step_objects: u64,
    /// Events that the watchers get.
    pub events: u64,
}

impl Load {
    pub fn name(self, sizes: &Sizes) -> String {
        match self {
            Self::Put(in_flight) => format!("put, {in_flight} in flight"),
            Self::Get(in_flight) => format!("get, {in_flight} in flight"),
            Self::StaleGet(in_flight) => format!("stale-get, {in_flight} in flight"),
            Self::Count(in_flight) => format!("count of {KEYS} keys, {in_flight} in flight"),
            Self::Filter(in_flight) => format!("filter over {KEYS} keys, {in_flight} in flight"),
            Self::Create(step) => format!("create, up to {} objects", step * sizes.step_objects),
            Self::Update => format!("update, {} objects", sizes.objects),
            Self::UpdateBesideLists => format!("update beside lists, {} objects", sizes.objects),
            Self::Event => format!("event to {WATCHERS} watchers"),
            Self::List => format!("list of {LISTED_OBJECTS} objects of 1 KiB in pages of {PAGE_OBJECTS}"),
            Self::Lease(step) => format!("{LEASES} leases, {step}"),
        }
    }

    /// Whether `--only` selects it. Without any pattern, it selects all loads.
    pub fn is_selected(self, sizes: &Sizes, only: &[String]) -> bool {
        only.is_empty() || only.iter().any(|pattern| self.name(sizes).contains(pattern))
    }
}

/// One handle for each request in flight. They share the connections, which are dealt out in turn.
pub fn workers(clients: &[Client], in_flight: usize) -> impl Iterator<Item = KvClient> {
    let handle = |client: &Client| client.kv_client().max_decoding_message_size(MESSAGE_MAX_BYTES);
    clients.iter().cycle().take(in_flight).map(handle)
}

/// Random bytes, from which values are cut: they do not compress, and cost the client one copy.
pub struct Values(Vec<u8>);

impl Default for Values {
    fn default() -> Self {
        // Far more than the window of a compressor.
        let mut bytes = vec![0; 16 * 1024 * 1024];
        fastrand::fill(&mut bytes);
        Self(bytes)
    }
}

impl Values {
    pub fn draw(&self, bytes: usize) -> &[u8] {
        &self.0[fastrand::usize(..self.0.len() - bytes)..][..bytes]
    }
}
