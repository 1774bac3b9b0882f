use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;

use aspen_model::ClusterId;
use tempfile::TempDir;

use super::*;

const TOKEN: &str = "0123456789abcdef";

fn builder(variables: &[(&str, &str)]) -> Result<KvClientBuilder, EnvError> {
    let variables = [("ASPEN_CONFIG", "/nonexistent/aspen.toml")].iter().chain(variables);
    Environment(variables.map(|(name, value)| (name.into(), value.into())).collect()).builder()
}

fn file(dir: &TempDir, name: &str, text: &str, mode: u32) -> String {
    let path = dir.path().join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(mode)).unwrap();
    path.to_str().unwrap().to_owned()
}

#[test]
fn variables_become_settings() {
    assert_eq!(builder(&[]).unwrap().addresses, [DEFAULT_ADDR.into()]);
    let id = ClusterId::random();
    let variables =
        [(ADDR, "a,https://b:1"), (CLUSTER_ID, &id.to_string()), (CA_CERT, "/ca"), (CERT, "/own")];
    let KvClientBuilder { addresses, cluster_id, tls, .. } = builder(&variables).unwrap();
    assert_eq!(addresses, ["http://a:4600".parse().unwrap(), "https://b:1".parse().unwrap()]);
    assert_eq!((cluster_id, tls.authorities), (Some(id), Some("/ca".into())));
    assert_eq!(tls.identity, Some(("/own".into(), "/own".into())));
}

#[test]
fn token_wins_over_a_user_and_a_password_file_over_a_variable() {
    let dir = TempDir::new().unwrap();
    let (token, password) =
        (file(&dir, "token", TOKEN, 0o600), file(&dir, "password", "# a note\nfiled\n", 0o600));
    let variables = [(USER, "ann"), (PASSWORD, "typed"), (PASSWORD_FILE, &password), (TOKEN_FILE, &token)];
    for (count, password) in [(2, "typed"), (3, "filed")] {
        let login = builder(&variables[..count]).unwrap().login.unwrap();
        assert_eq!(login.request(), Login::new("ann", password).request());
    }
    let with_token = builder(&variables).unwrap();
    assert!(with_token.login.is_none() && with_token.token.unwrap().matches(TOKEN.as_bytes()));
}

#[test]
fn unusable_variable_is_named_and_no_secret_is_shown() {
    let dir = TempDir::new().unwrap();
    let (exposed, lines) =
        (file(&dir, "exposed", "hunter2", 0o644), file(&dir, "lines", "hunter2\nb", 0o600));
    for (variable, value, expected) in [
        (ADDR, "", "ASPEN_ADDR: invalid node address"),
        (ADDR, "http://ann:hunter2,x@host", "ASPEN_ADDR: invalid node address"),
        (CLUSTER_ID, "7", "ASPEN_CLUSTER_ID"),
        (CA_CERT, "", "ASPEN_CA_CERT: it is empty"),
        (TOKEN_FILE, &exposed, "ASPEN_TOKEN_FILE: the token has 7 bytes"),
        (PASSWORD_FILE, &exposed, "can be read by others"),
        (PASSWORD_FILE, &lines, "several lines"),
        (PASSWORD, "", "ASPEN_USER needs a password"),
        ("ASPEN_CONFIG", &lines, "ASPEN_ADDR is not set"),
    ] {
        let user = [PASSWORD, PASSWORD_FILE].contains(&variable).then_some((USER, "ann"));
        let variables: Vec<_> = user.into_iter().chain([(variable, value)]).collect();
        let error = builder(&variables).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}
