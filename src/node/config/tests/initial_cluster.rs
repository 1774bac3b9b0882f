use super::*;

const SECRET: &str = "0123456789abcdef0123456789abcdef";

fn given(names: &str, secret_file: &str) -> Given {
    Given::flags(&["--initial-cluster", names, "--cluster-secret-file", secret_file])
}

#[test]
fn names_get_the_nodes_port_and_one_order() {
    let (_dir, path) = private_file(SECRET);
    let config =
        given("Rome, 10.0.0.1,berlin:7,[::1]:8,::2", &path).and_flags(&["--iroh-addr", "0.0.0.0:9"]).config();
    let names: Vec<String> = config.member_names().iter().map(ToString::to_string).collect();
    assert_eq!(names, ["10.0.0.1:9", "[::1]:8", "[::2]:9", "berlin:7", "rome:9"]);
}

#[test]
fn a_list_that_could_form_no_cluster_is_refused() {
    let (_dir, path) = private_file(SECRET);
    for (names, part) in [
        ("a,b,A:4601", "a:4601 twice"),
        ("a,b c", "entry 2 is not"),
        ("a,10.0.0.1:0", "is not"),
        ("a=http://10.0.0.1:2380,b=http://10.0.0.2:2380", "list only the hosts"),
        ("a,b,c,d,e,f,g,h,i,j,k,l,m,n,o,p", "16 nodes"),
    ] {
        given(names, &path).refused(&["initial_cluster", part]);
    }
    for flag in
        ["--node-id=1", "--peer=ticket", "--bootstrap=static", "--storage=memory", "--iroh-addr=0.0.0.0:0"]
    {
        given("a,b", &path).and_flags(&[flag]).refused(&["initial_cluster"]);
    }
    Given::flags(&["--cluster-secret-file", &path]).refused(&["initial_cluster is not set"]);
}

#[test]
fn a_secret_that_is_missing_short_or_exposed_is_refused() {
    Given::flags(&["--initial-cluster", "a,b"]).refused(&["cluster_secret_file is not", "/dev/urandom"]);
    for text in [&SECRET[1..], "a sentence that is long enough to pass"] {
        let (_dir, path) = private_file(text);
        given("a,b", &path).refused(&[&path, "32 or more"]);
    }
    let (dir, path) = private_file(&format!("\u{feff}# production\r\n{SECRET}\r\n"));
    fs::set_permissions(&path, Permissions::from_mode(0o640)).unwrap();
    given("a,b", &path).refused(&["cluster_secret_file", "chmod 600"]);
    fs::rename(&path, dir.path().join("cluster-secret")).unwrap();
    let given = Given::env("CREDENTIALS_DIRECTORY", dir.path().to_str().unwrap())
        .and_env("ASPEN_INITIAL_CLUSTER", "a,b");
    assert_eq!(given.config().read_cluster_secret().unwrap().unwrap().first_line(), SECRET);
}
