//! Why changes cannot be selected by their author.

use aspen_model::code;
use aspen_model::json::ErrorBody;

/// How a cluster below version 6 gets authors.
pub const UPGRADE_ACTION: &str = "upgrade all members, and then wait until the downgrade window ends, or run `aspen upgrade finalize`. Only later changes get an author";

#[derive(Debug, thiserror::Error)]
pub enum AuthorError {
    #[error("authors of several kinds have the name {name}")]
    Ambiguous { name: String, choices: Vec<String> },
    #[error("found no change by {name}, but the names of other authors are hidden from you")]
    Hidden { name: String },
    #[error("the changes have no authors, because the cluster version is below 6")]
    NotRecorded,
}

impl AuthorError {
    pub(super) fn body(&self) -> ErrorBody {
        match self {
            Self::Ambiguous { choices, .. } => {
                let action = format!("add the kind: --by {}", choices.join(" or --by "));
                let mut body = ErrorBody::new("ambiguous_name", self.to_string(), &action);
                body.details.insert("choices".to_owned(), choices.clone().into());
                body
            }
            Self::Hidden { .. } => ErrorBody::new(
                code::PERMISSION_DENIED,
                self.to_string(),
                "use the credentials of an administrator, who may read the audit log",
            ),
            Self::NotRecorded => ErrorBody::new(code::CLUSTER_VERSION, self.to_string(), UPGRADE_ACTION),
        }
    }
}
