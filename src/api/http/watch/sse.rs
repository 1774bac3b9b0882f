//! The messages of `GET /watch` as server-sent events.

use aspen_model::json::{Encoding, ErrorForm};
use aspen_model::{Event, KeyValue, Revision};
use aspen_store::state::watch::is_put;
use bytes::Bytes;

use crate::rope::{ByteFormat, Layout, Rope};

/// Builds a server-sent event that has an ID but no data. A client that reconnects resumes after this
/// revision.
pub(super) fn progress(revision: Revision) -> Bytes {
    format!("id: {revision}\n\n").into()
}

pub(super) fn error(form: &ErrorForm) -> Bytes {
    format!("event: error\ndata: {}\n\n", serde_json::to_string(form).expect("an error is JSON")).into()
}

/// Returns the layout of the server-sent event that carries one revision's changes. The event's data is the
/// JSON of [`aspen_model::json::ChangesForm`].
pub(super) fn changes(revision: Revision, encoding: Encoding) -> Layout {
    Layout {
        opening: format!("id: {revision}\ndata: {{\"revision\":{revision},\"changes\":[").into(),
        separator: ",",
        closing: "]}\n\n",
        event: match encoding {
            Encoding::Utf8 => |event, rope| change(event, ByteFormat::Escaped, rope),
            Encoding::Base64 => |event, rope| change(event, ByteFormat::Base64, rope),
        },
    }
}

fn change(event: &Event, format: ByteFormat, rope: &mut Rope) {
    let kv = event.kv.as_ref().expect("an event has a key");
    if is_put(event) {
        rope.text(r#"{"put":{"#);
        fields(kv, format, rope);
    } else {
        rope.text(r#"{"delete":{"key":""#);
        rope.bytes(format, &kv.key);
        rope.text("\"");
    }
    if let Some(previous) = &event.prev_kv {
        rope.text(r#","previous":{"#);
        fields(previous, format, rope);
        rope.text("}");
    }
    rope.text("}}");
}

fn fields(kv: &KeyValue, format: ByteFormat, rope: &mut Rope) {
    let KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
    rope.text(r#""key":""#);
    rope.bytes(format, key);
    rope.text(r#"","value":""#);
    rope.bytes(format, value);
    rope.text(&format!(
        r#"","create_revision":{create_revision},"mod_revision":{mod_revision},"version":{version},"lease":{}"#,
        lease.cast_unsigned()
    ));
}

#[cfg(test)]
mod tests {
    use aspen_model::json::ChangesForm;
    use futures::{StreamExt, TryStreamExt, stream};

    use super::*;
    use crate::rope::{encode, sample_events};

    #[tokio::test]
    async fn chunks_add_up_to_the_documented_json() {
        let events = sample_events();
        for encoding in [Encoding::Utf8, Encoding::Base64] {
            let read: Vec<Result<_, ()>> = events.chunks(700).map(|events| Ok(events.to_vec())).collect();
            let chunks = encode(changes(Revision(9), encoding), stream::iter(read).boxed());
            let chunks: Vec<Bytes> = chunks.try_collect().await.unwrap();
            assert!(chunks.iter().all(|chunk| (1..100_000).contains(&chunk.len())));
            let form =
                serde_json::to_string(&ChangesForm::new(Revision(9), &events, encoding).unwrap()).unwrap();
            assert!(chunks.concat() == format!("id: 9\ndata: {form}\n\n").into_bytes(), "{encoding:?}");
        }
    }
}
