//! The loads, their names and their sizes.

pub mod bulk;
pub mod kubernetes;
pub mod leases;
pub mod light;
pub mod logins;
pub mod resume;
pub mod small;
pub mod watchers;

use std::time::Duration;

use etcd_client::{Client, KvClient};

use self::bulk::BULK_VALUE_BYTES;
use self::kubernetes::{LISTED_OBJECTS, PAGE_OBJECTS};
use self::leases::LEASES;
use self::resume::RESUMED_WATCHES;
use self::watchers::WATCHERS;

/// Requests in flight, where a load's name gives no number.
pub const IN_FLIGHT: usize = 64;

pub const STEADY_PUTS_IN_FLIGHT: usize = 256;

/// The size of a created object with a random value.
pub const OBJECT_BYTES: usize = 4_096;

/// The most that etcd sends in one reply.
const MESSAGE_MAX_BYTES: usize = i32::MAX as usize;

/// What the values of a load are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Content {
    Random,
    Real,
}

impl Content {
    fn name(self) -> &'static str {
        match self {
            Self::Random => "random values",
            Self::Real => "real values",
        }
    }
}

/// A load. A number says how many requests are in flight, unless it is described otherwise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Load {
    Put(usize),
    /// One put at a time, with a pause after each, so that no two puts share a wake-up of a node.
    PausedPut,
    /// Many puts in flight for a long time, after as long a time of the same load.
    SteadyPuts,
    Get(usize),
    /// Gets of keys that were written several checkpoints ago, and that Aspen therefore reads from its file.
    OlderGet(usize),
    StaleGet(usize),
    /// No requests. An operation is one second.
    Idle,
    Create(Content),
    /// Reads all that was created in pages.
    PagedList(Content),
    /// Reads all that was created in one reply.
    WholeList(Content),
    /// One of several creations in a row, counted from 1.
    Grow(u64),
    Update,
    /// Like [`Self::SteadyPuts`].
    SteadyUpdates,
    /// The updates, while one client lists their objects again and again.
    UpdateBesideLists,
    /// Large puts, while another client sends small requests to the same member.
    Bulk(bulk::Member),
    /// New clients that log in and read a key.
    Login(logins::Credential),
    Event,
    /// Watches of quiet keys that start far back in the history.
    Resume,
    List,
    Lease(leases::Step),
}

/// How long and how large the loads are.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Of a load that has no count. Without it, each load runs a fixed number of operations.
    pub duration: Option<Duration>,
    /// Objects that are created or updated. A creation of real values has as many bytes as one of random
    /// values.
    pub objects: u64,
    /// Events that the watchers get.
    pub events: u64,
    /// Puts of a bulk writer. It has a count and not a time, so that both stores write the same bytes.
    pub bulk_puts: u64,
}

impl Load {
    pub fn name(self, sizes: &Sizes) -> String {
        let created_mb = sizes.objects * OBJECT_BYTES as u64 / 1_000_000;
        match self {
            Self::Put(in_flight) => format!("put, {in_flight} in flight"),
            Self::PausedPut => "lone put with a pause after each".to_owned(),
            Self::SteadyPuts => format!("steady puts, {STEADY_PUTS_IN_FLIGHT} in flight"),
            Self::SteadyUpdates => format!("steady updates, {} objects", sizes.objects),
            Self::Get(in_flight) => format!("get, {in_flight} in flight"),
            Self::OlderGet(in_flight) => format!("get of older keys, {in_flight} in flight"),
            Self::StaleGet(in_flight) => format!("stale read, {in_flight} in flight"),
            Self::Idle => "idle, for each second".to_owned(),
            Self::Create(content) => format!("create, {}", content.name()),
            Self::PagedList(content) => {
                format!("list of {created_mb} MB in pages of {PAGE_OBJECTS}, {}", content.name())
            }
            Self::WholeList(content) => format!("list of {created_mb} MB in one reply, {}", content.name()),
            Self::Grow(step) => format!("grow to {} objects", step * sizes.objects),
            Self::Update => format!("update, {} objects", sizes.objects),
            Self::UpdateBesideLists => format!("update beside lists, {} objects", sizes.objects),
            Self::Bulk(member) => {
                format!("bulk of {} kB values at {}", BULK_VALUE_BYTES / 1_000, member.name())
            }
            Self::Login(credential) => format!("login with {}", credential.name()),
            Self::Event => format!("event to {WATCHERS} watchers"),
            Self::Resume => format!("{RESUMED_WATCHES} watches resume"),
            Self::List => format!("list of {LISTED_OBJECTS} objects of 1 KiB in pages of {PAGE_OBJECTS}"),
            Self::Lease(step) => format!("{LEASES} leases, {step}"),
        }
    }

    pub fn is_steady(self) -> bool {
        matches!(self, Self::SteadyPuts | Self::SteadyUpdates)
    }

    /// Whether it replaces values, and so leaves history to compact.
    pub fn overwrites(self) -> bool {
        self.is_steady()
            || matches!(self, Self::Put(_) | Self::PausedPut | Self::Update | Self::UpdateBesideLists)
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
