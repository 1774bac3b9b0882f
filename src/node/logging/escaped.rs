//! Keeps each record of the text and JSON logs on one line, without control characters or passwords.

use std::fmt;

use aspen_client::printable;
use tracing::{Event, Subscriber};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Format, Json, JsonFields, Writer};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

/// Formats the message and fields of log events and spans as text, with control characters escaped and
/// passwords hidden. The rest of the line is not escaped, so it keeps its colours.
pub(super) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&printable::message(&text))
    }
}

/// Formats a log event as JSON, with control characters escaped and passwords hidden.
pub(super) struct EscapedJson(pub Format<Json>);

impl<S: Subscriber + for<'span> LookupSpan<'span>> FormatEvent<S, JsonFields> for EscapedJson {
    fn format_event(
        &self,
        context: &FmtContext<'_, S, JsonFields>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut text = String::new();
        self.0.format_event(context, Writer::new(&mut text), event)?;
        writer.write_str(&printable::json_message(&text))
    }
}
