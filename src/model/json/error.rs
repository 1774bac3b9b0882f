//! The JSON body with which every failed request is answered.

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::{ClusterError, KvError, LeaderHint};

/// The body of a failed request.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ErrorForm {
    /// What went wrong.
    pub error: ErrorBody,
}

/// The description of an error in a reply, with a code for programs and a message for people.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ErrorBody {
    /// A stable name for the kind of error, which programs can match on.
    pub code: String,
    /// What happened, in a sentence.
    pub message: String,
    /// Advice on what the user should do about the error.
    pub action: String,
    /// Where the leader is, if that is known and is relevant to this error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<LeaderHint>,
    /// The error's parameters by name, such as `max_bytes`, so that a program need not parse the message.
    #[serde(default, skip_serializing_if = "Map::is_empty")]
    pub details: Map<String, Value>,
}

impl ErrorBody {
    /// An error without a leader or details.
    pub fn new(code: &str, message: impl Into<String>, action: &str) -> Self {
        Self {
            code: code.to_owned(),
            message: message.into(),
            action: action.to_owned(),
            leader: None,
            details: Map::new(),
        }
    }

    /// Replaces the message.
    #[must_use]
    pub fn with_message(self, message: impl Into<String>) -> Self {
        Self { message: message.into(), ..self }
    }

    /// Replaces the advice.
    #[must_use]
    pub fn with_action(self, action: impl Into<String>) -> Self {
        Self { action: action.into(), ..self }
    }

    /// Returns the detail with this name, if it is an unsigned integer.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.details.get(name)?.as_u64()
    }
}

impl From<&KvError> for ErrorBody {
    fn from(error: &KvError) -> Self {
        let leader = match error {
            KvError::NotLeader { leader, .. } => Some(leader.clone()),
            _ => None,
        };
        let details = fields(error);
        Self { leader, details, ..Self::new(error.code(), error.to_string(), error.action()) }
    }
}

impl From<&ClusterError> for ErrorBody {
    fn from(error: &ClusterError) -> Self {
        match error {
            ClusterError::Kv(kv) => Self { action: error.action().to_owned(), ..kv.into() },
            other => {
                let details = fields(other);
                Self { details, ..Self::new(other.code(), other.to_string(), other.action()) }
            }
        }
    }
}

/// Returns the fields of `error`'s enum variant as a JSON object, for `ErrorBody::details`. The field
/// `leader` is left out, because `ErrorBody` has its own field for it.
fn fields(error: &impl Serialize) -> Map<String, Value> {
    let Ok(Value::Object(tagged)) = serde_json::to_value(error) else {
        return Map::new();
    };
    match tagged.into_iter().next() {
        Some((_, Value::Object(mut fields))) => {
            fields.remove("leader");
            fields
        }
        _ => Map::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{NodeId, Revision};

    #[test]
    fn error_carries_its_values_for_programs() {
        let body = ErrorBody::from(&KvError::SessionExpired { forgotten: Revision(7) });
        assert_eq!(body.code, "session_expired");
        assert_eq!(body.number("forgotten"), Some(7));
        let body = ErrorBody::from(&ClusterError::NoVoters);
        assert!(body.details.is_empty());
    }

    #[test]
    fn leader_stands_beside_the_details_and_not_in_them() {
        let leader = LeaderHint { node_id: NodeId(3), http_addr: Some("10.0.0.3:4600".parse().unwrap()) };
        let body = ErrorBody::from(&KvError::NotLeader { leader: leader.clone(), reason: "cut".into() });
        assert_eq!(body.leader, Some(leader));
        assert_eq!(body.details.keys().collect::<Vec<_>>(), ["reason"]);
    }
}
