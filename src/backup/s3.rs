//! Objects in an S3-compatible store. `rusty_s3` signs each request into its URL, so no URL may reach a message.

mod download;
mod object;
mod put;
mod response;
mod retry;
mod route;
mod settings;
mod upload;

pub use self::download::Download;
pub use self::object::Object;
pub use self::settings::{credentials_file, of_process};
pub use self::upload::Upload;
