//! Reads and writes objects in an S3-compatible store. `rusty_s3` puts each request's signature into its URL,
//! so a request's URL must never appear in an error or log message.

mod download;
mod list;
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
