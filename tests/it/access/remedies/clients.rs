//! A client's token, key or ticket is stolen.

use super::{Machines, administer, await_admitted, await_refused, reload};
use crate::access::{assert_closed, put, watch};
use crate::support::bearer::read_until;
use crate::support::tunnel::{Tunnel, keygen};

#[test]
fn a_revocation_ends_the_token_the_key_and_the_ticket_of_a_client() {
    let machines = Machines::start("");
    let (nodes, dir) = (&machines.nodes, machines.dir.path());
    let [token, rightful, used, unused] = ["stolen --token", "rightful --token", "laptop", "invited"]
        .map(|client| administer(&nodes[0], &format!("client add {client}")));
    await_admitted(nodes, &token);
    let tunnel = Tunnel::open(&dir.join("laptop"), &[&used]);
    let (mut by_token, by_key) = (watch(nodes[2].http(), &token, "a"), watch(tunnel.addr, "", "a"));
    let backup = dir.join("backup").display().to_string();
    administer(&nodes[0], &format!("backup {backup}"));

    println!("phase: the clients are revoked");
    for name in ["stolen", "laptop", "invited"] {
        administer(&nodes[1], &format!("client revoke {name}"));
    }
    read_until(&mut by_token, "not_admitted");
    assert_closed(by_key);
    tunnel.assert_ends(4, "was revoked");

    println!("phase: they stay out, also after a backup from before is restored");
    administer(&nodes[0], &format!("restore {backup} --replace"));
    await_admitted(nodes, &rightful);
    await_refused(nodes, &token);
    Tunnel::spawn(&dir.join("laptop"), &[&used]).assert_ends(4, "was revoked");
    Tunnel::spawn(&dir.join("thief"), &[&unused]).assert_ends(4, "was revoked");
}

#[test]
fn a_key_that_leaves_the_settings_of_all_members_is_refused() {
    let keys = tempfile::tempdir().unwrap();
    let [(stolen_file, stolen), (rightful_file, rightful)] =
        ["stolen", "rightful"].map(|name| keygen(keys.path(), name));
    let entry =
        |name: &str, key: &str| format!("{{ name = '{name}', public_key = '{key}', prefixes = [''] }}");
    let (stolen, rightful) = (entry("stolen", &stolen), entry("rightful", &rightful));
    let machines = Machines::start(&format!("client_keys = [{stolen}, {rightful}]"));
    let ticket = machines.nodes[0].endpoint();
    let tunnel = Tunnel::open(&keys.path().join("thief"), &[&ticket, "--key-file", &stolen_file]);
    assert_eq!(put(tunnel.addr, "", "a"), 200);

    for node in &machines.nodes {
        machines.configure(node, &format!("client_keys = [{rightful}]"));
        reload(node);
    }
    tunnel.assert_ends(4, "was revoked");
    for node in &machines.nodes {
        let (home, ticket) = (keys.path().join(format!("thief-{}", node.id)), node.endpoint());
        Tunnel::spawn(&home, &[&ticket, "--key-file", &stolen_file]).assert_ends(4, "was revoked");
    }
    let tunnel = Tunnel::open(&keys.path().join("owner"), &[&ticket, "--key-file", &rightful_file]);
    assert_eq!(put(tunnel.addr, "", "a"), 200);
}
