//! Logs to systemd's journal, with structured fields for finding the lines of a node, a term, a peer or a
//! request.
//!
//! An event's own fields become `ASPEN_PEER`, `ASPEN_REQUEST_ID` and so on. Every line also has
//! `ASPEN_NODE_ID` and `ASPEN_TERM` once they are known. These names must stay stable.
//!
//! `tracing-journald` blocks if journald does not read from its socket. So each event is copied, and sent
//! from the log writer's own thread.

use std::sync::{Arc, Mutex};
use std::{fmt, io};

use aspen_client::printable;
use aspen_store::mutex::lock;
use tracing::field::{Field, Value, Visit};
use tracing::{Event, Metadata, Subscriber};
use tracing_subscriber::fmt::{FormatFields, format};
use tracing_subscriber::layer::{Context, Layered};
use tracing_subscriber::{Layer, Registry};

use super::escaped::EscapedFields;
use super::writer::Writer;

/// The prefix of each field's name in the journal.
const PREFIX: &str = "ASPEN";

/// The node ID and the Raft term, as the names and values of two fields that are added to every journal line.
/// It is `None` until they are known.
type Common = Option<[(&'static str, u64); 2]>;

/// A tracing layer that sends log events to systemd's journal. Clones share the same socket, writer thread
/// and fields.
#[derive(Clone, derive_more::Debug)]
#[debug("Journal")]
pub(super) struct Journal {
    writer: Arc<Writer>,
    common: Arc<Mutex<Common>>,
    /// The connection to journald. Only the log writer's thread takes this lock.
    socket: Arc<Mutex<Socket>>,
}

impl Journal {
    /// Opens the journal.
    ///
    /// # Errors
    /// If journald does not listen on its socket, or a sandbox hides it.
    pub(super) fn open(writer: Arc<Writer>) -> io::Result<Self> {
        Ok(Self { writer, common: Arc::default(), socket: Arc::new(Mutex::new(Socket::open(None)?)) })
    }

    pub(super) fn name_node(&self, node_id: u64, term: u64) {
        *lock(&self.common) = Some([("NODE_ID", node_id), ("TERM", term)]);
    }
}

impl<S: Subscriber> Layer<S> for Journal {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let metadata = event.metadata();
        let mut line =
            Line { metadata, common: *lock(&self.common), values: vec![None; metadata.fields().len()] };
        event.record(&mut line);
        // Plain `journalctl` shows only the message, so the message includes the fields, as in the text log.
        let mut text = String::new();
        if let Some(message) = metadata.fields().field("message")
            && EscapedFields.format_fields(format::Writer::new(&mut text), event).is_ok()
        {
            line.values[message.index()] = Some(text);
        }
        let socket = self.socket.clone();
        self.writer.line(move || lock(&socket).send(&line));
    }
}

/// An owned copy of a log event, which can be passed to the log writer's thread.
struct Line {
    metadata: &'static Metadata<'static>,
    common: Common,
    /// The event's values, one for each field that `metadata` declares.
    values: Vec<Option<String>>,
}

impl Visit for Line {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.values[field.index()] = Some(printable::message(value));
    }

    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.record_str(field, &format!("{value:?}"));
    }
}

struct Socket {
    subscriber: Layered<tracing_journald::Layer, Registry>,
    common: Common,
}

impl Socket {
    fn open(common: Common) -> io::Result<Self> {
        let fields =
            common.iter().flatten().map(|(name, value)| (format!("{PREFIX}_{name}"), value.to_string()));
        let layer =
            tracing_journald::layer()?.with_field_prefix(Some(PREFIX.to_owned())).with_custom_fields(fields);
        Ok(Self { subscriber: layer.with_subscriber(Registry::default()), common })
    }

    fn send(&mut self, line: &Line) {
        // If the node ID or the term has changed, open a new journald layer, because the fixed fields of a
        // layer cannot be changed.
        if line.common != self.common
            && let Ok(renamed) = Self::open(line.common)
        {
            *self = renamed;
        }
        let values: Vec<_> = line.values.iter().map(|value| Some(value as &dyn Value)).collect();
        self.subscriber.event(&Event::new(line.metadata, &line.metadata.fields().value_set_all(&values)));
    }
}
