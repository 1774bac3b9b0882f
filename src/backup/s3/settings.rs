//! Reads the S3 store's endpoint, region and credentials from flags, files and the usual `AWS_*` variables.
//! It never asks an instance metadata service, and opens no connection.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use aspen_client::tls::{CaFile, provider};
use reqwest::{Client, Url, redirect};
use rustls::ClientConfig;
use rustls::client::Resumption;
use rusty_s3::{Bucket, Credentials, UrlStyle};

use super::retry::Limits;
use super::route::{Route, Variables};
use crate::access::S3Settings;
use crate::error::storage::StorageError;
use crate::text;

/// The region used to sign requests if none is configured. Stores that have no regions expect this one.
const DEFAULT_REGION: &str = "us-east-1";

const KEY: &str = "AWS_ACCESS_KEY_ID";
const SECRET: &str = "AWS_SECRET_ACCESS_KEY";
const TOKEN: &str = "AWS_SESSION_TOKEN";

/// Returns an environment variable of this process. An empty variable counts as unset.
pub fn of_process(name: &str) -> Option<String> {
    let value = std::env::var_os(name)?;
    // A value that is not UTF-8 must not count as unset, or a request would bypass its proxy.
    Some(value.to_string_lossy().trim().to_owned()).filter(|value| !value.is_empty())
}

pub(super) fn bucket(name: &str, args: &S3Settings, variable: Variables<'_>) -> Result<Bucket, StorageError> {
    let first = |flag: &Option<String>, names: [&str; 2]| {
        flag.clone().or_else(|| names.into_iter().find_map(variable))
    };
    let endpoint = first(&args.endpoint, ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"]);
    let region = first(&args.region, ["AWS_REGION", "AWS_DEFAULT_REGION"]);
    let invalid = |reason: &str| StorageError::Endpoint { reason: reason.to_owned() };
    let (endpoint, is_virtual_host) = match (endpoint, &region) {
        (Some(endpoint), _) => (endpoint, args.virtual_host),
        (None, None) => return Err(StorageError::NoEndpoint),
        (None, Some(region)) if !region.chars().all(|c| c.is_ascii_alphanumeric() || c == '-') => {
            return Err(invalid("a region has only letters, digits and hyphens"));
        }
        (None, Some(region)) => {
            let country = if region.starts_with("cn-") { ".cn" } else { "" };
            // Check whether the bucket's name can be part of the host name. A name with a dot cannot, because
            // Amazon's TLS certificate would not cover that host.
            let is_host_name = name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-');
            (format!("https://s3.{region}.amazonaws.com{country}"), is_host_name)
        }
    };
    let endpoint = Url::parse(&endpoint).ok().filter(|url| matches!(url.scheme(), "http" | "https"));
    let endpoint =
        endpoint.ok_or_else(|| invalid("the endpoint must be a URL that begins with https:// or http://"))?;
    if !endpoint.username().is_empty() || endpoint.password().is_some() {
        return Err(invalid("credentials do not belong in the endpoint"));
    }
    let style = if is_virtual_host { UrlStyle::VirtualHost } else { UrlStyle::Path };
    Bucket::new(endpoint, style, name.to_owned(), region.unwrap_or_else(|| DEFAULT_REGION.to_owned()))
        .map_err(|_| invalid("the bucket and the endpoint do not form a host name"))
}

pub(super) fn credentials(args: &S3Settings, variable: Variables<'_>) -> Result<Credentials, StorageError> {
    let invalid = |reason| StorageError::Credentials { origin: "the environment".to_owned(), reason };
    match credentials_file(args, variable) {
        Some(path) => read_credentials(&path, variable("AWS_PROFILE").as_deref()),
        None if has_credentials(variable) => assemble(variable).map_err(invalid),
        None => Err(StorageError::NoCredentials),
    }
}

/// The file that the credentials come from, if they come from one.
pub fn credentials_file(args: &S3Settings, variable: Variables<'_>) -> Option<PathBuf> {
    if args.credentials_file.is_some() || has_credentials(variable) {
        return args.credentials_file.clone();
    }
    let in_home =
        || Some(Path::new(&variable("HOME")?).join(".aws/credentials")).filter(|path| path.exists());
    variable("AWS_SHARED_CREDENTIALS_FILE").map(PathBuf::from).or_else(in_home)
}

fn has_credentials(variable: Variables<'_>) -> bool {
    variable(KEY).is_some() || variable(SECRET).is_some()
}

fn read_credentials(path: &Path, profile: Option<&str>) -> Result<Credentials, StorageError> {
    let invalid =
        |reason| StorageError::Credentials { origin: aspen_client::printable::secret_path(path), reason };
    let text = text::read(path).map_err(invalid)?;
    parse_credentials(&text, profile.unwrap_or("default")).map_err(invalid)
}

/// Parses the credentials of `profile` from `text`, which has the format of `~/.aws/credentials`. Lines
/// before the first section belong to every profile, so a file of environment variables works too.
fn parse_credentials(text: &str, profile: &str) -> Result<Credentials, String> {
    let mut values = Vec::new();
    let mut is_in_profile = true;
    let mut lacks_profile = None;
    for (number, line) in text::lines(text).filter(|(_, line)| !line.starts_with(';')) {
        if let Some((section, _)) = line.strip_prefix('[').and_then(|line| line.split_once(']')) {
            is_in_profile = section.trim() == profile;
            lacks_profile = Some(lacks_profile.unwrap_or(true) && !is_in_profile);
        } else if is_in_profile {
            let (name, value) = line.split_once('=').ok_or(format!("line {number} is not NAME=VALUE"))?;
            // No credential contains a space, so anything after one is a comment.
            let value = value.split_whitespace().next().unwrap_or_default().trim_matches(['"', '\'']);
            values.push((name.trim_start_matches("export ").trim(), value));
        }
    }
    if values.is_empty() && lacks_profile == Some(true) {
        return Err(format!("it has no section [{profile}]; AWS_PROFILE selects another"));
    }
    assemble(&|wanted| {
        let (_, value) = values.iter().rfind(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
        (!value.is_empty()).then(|| (*value).to_owned())
    })
}

fn assemble(value: Variables<'_>) -> Result<Credentials, String> {
    let required = |name| value(name).ok_or(format!("{name} is not set"));
    let (key, secret) = (required(KEY)?, required(SECRET)?);
    Ok(match value(TOKEN) {
        Some(token) => Credentials::new_with_token(key, secret, token),
        None => Credentials::new(key, secret),
    })
}

pub(super) fn route(
    bucket: &Bucket,
    args: &S3Settings,
    variable: Variables<'_>,
) -> Result<Route, StorageError> {
    let mut ca_file = CaFile::default();
    if let Some(path) = args.ca_cert.clone().or_else(|| variable("AWS_CA_BUNDLE").map(PathBuf::from)) {
        ca_file = CaFile::read(&path)?;
    } else if bucket.base_url().scheme() == "https" {
        ca_file = CaFile::of_system();
        if ca_file.certificates().is_empty() {
            return Err(StorageError::NoCaCertificates {
                endpoint: bucket.base_url().origin().ascii_serialization(),
            });
        }
    }
    let tls = ClientConfig::builder_with_provider(provider());
    let tls = tls.with_safe_default_protocol_versions().expect("ring supports the default versions");
    let mut tls = tls.dangerous().with_custom_certificate_verifier(Arc::new(ca_file)).with_no_client_auth();
    // Disable TLS session resumption, because a resumed session would still work after the store's
    // certificate has expired.
    tls.resumption = Resumption::disabled();
    let builder = Client::builder()
        .tls_backend_preconfigured(tls)
        .user_agent(concat!("aspen/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(Limits(args.timeout).connect())
        // Follow no redirects: a signature is valid for only one host, and the backup must not be sent to
        // any other host.
        .redirect(redirect::Policy::none());
    Route::new(bucket.base_url(), builder, variable)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_endpoint_comes_from_a_flag_a_variable_or_the_region() {
        let url = |name: &str, args: &S3Settings, set: &[(&str, &str)]| {
            let variable = |wanted: &str| {
                set.iter().find(|(name, _)| *name == wanted).map(|(_, value)| (*value).to_owned())
            };
            bucket(name, args, &variable).map(|bucket| bucket.base_url().to_string()).ok()
        };
        let (none, region, endpoint) =
            (S3Settings::default(), ("AWS_REGION", "eu-west-1"), ("AWS_ENDPOINT_URL", "http://a:1"));
        assert_eq!(url("b", &none, &[]), None);
        assert_eq!(url("b", &none, &[region]).unwrap(), "https://b.s3.eu-west-1.amazonaws.com/");
        assert_eq!(url("b.c", &none, &[region]).unwrap(), "https://s3.eu-west-1.amazonaws.com/b.c/");
        assert_eq!(url("b", &none, &[region, endpoint]).unwrap(), "http://a:1/b/");
        let flags = S3Settings { endpoint: Some("https://c".to_owned()), virtual_host: true, ..none.clone() };
        assert_eq!(url("b", &flags, &[endpoint]).unwrap(), "https://b.c/");
        for bad in
            [("AWS_REGION", "a.example/"), ("AWS_ENDPOINT_URL", "a:1"), ("AWS_ENDPOINT_URL", "http://u:p@a")]
        {
            assert_eq!(url("b", &none, &[bad]), None, "{bad:?}");
        }
    }

    #[test]
    fn credentials_are_read_from_a_profile_or_from_variables_in_a_file() {
        let profiles = "; old\n[default]\naws_access_key_id = a\naws_secret_access_key = b\n\
                        [ci]\naws_access_key_id=c\naws_secret_access_key=d=\naws_session_token=e # until May\n";
        assert_eq!(parse_credentials(profiles, "default"), Ok(Credentials::new("a", "b")));
        assert_eq!(parse_credentials(profiles, "ci"), Ok(Credentials::new_with_token("c", "d=", "e")));
        assert!(parse_credentials(profiles, "other").unwrap_err().contains("no section [other]"));
        let variables = "export AWS_ACCESS_KEY_ID=\"a\"\r\nAWS_SECRET_ACCESS_KEY='b'\r\n";
        assert_eq!(parse_credentials(variables, "ci"), Ok(Credentials::new("a", "b")));
        assert_eq!(parse_credentials("a:hunter2", "default").unwrap_err(), "line 1 is not NAME=VALUE");
    }

    proptest! {
        #[test]
        fn no_error_quotes_the_file(text in r"(hunter2|aws_access_key_id|export |[\[\]='\n #é]){0,12}") {
            prop_assert!(!parse_credentials(&text, "default").unwrap_err().contains("hunter2"));
        }
    }
}
