//! Compares what programs need in order to use each member: its cluster secret, its token, the CAs of its
//! clients and its advertised URLs.
//!
//! A member whose secret or token is absent or unknown is left out of that comparison.

use std::collections::BTreeMap;

use aspen_model::status::Finding;
use aspen_model::{NodeId, Severity};

use super::setup::Setup;
use super::topology::{Node, Topology, grouped};

type Member<'a> = (&'a Node<'a>, &'a Setup);

pub(super) fn findings(topology: &Topology<'_>, setups: &BTreeMap<NodeId, Setup>) -> Vec<Finding> {
    let members: Vec<Member<'_>> =
        topology.nodes.iter().filter_map(|node| Some((node, setups.get(&node.id())?))).collect();
    let mut findings = shared_urls(topology);
    findings.extend(client_cas(&members));
    let with_auto_tls: Vec<_> = members.iter().copied().filter(|(_, it)| it.auto_tls).collect();
    if differ_in_secrets(&with_auto_tls) {
        // Derived tokens then differ too, which needs no finding of its own.
        findings.push(secrets(
            &members,
            Severity::Critical,
            "programs refuse the certificates of some members",
        ));
        return findings;
    }
    if differ_in_secrets(&members) {
        findings.push(secrets(&members, Severity::Warning, "a wiped machine may be unable to return"));
    } else {
        let silent = topology.nodes.iter().filter(|node| !setups.contains_key(&node.id()));
        findings.extend(unfinished_change(&members, &silent.map(Node::named).collect::<Vec<_>>()));
    }
    findings.extend(mixed_auto_tls(&members));
    findings.extend(tokens(&members));
    findings
}

/// Whether a member uses a secret that another one does not accept. That never happens while the secret is
/// changed in three rounds: append the new line, swap the lines, and drop the old one.
fn differ_in_secrets(members: &[Member<'_>]) -> bool {
    let lists = || members.iter().map(|(_, it)| &it.secrets).filter(|list| !list.is_empty());
    lists().any(|used| lists().any(|accepted| !accepted.contains(&used[0])))
}

fn secrets(members: &[Member<'_>], severity: Severity, effect: &str) -> Finding {
    let message =
        format!("the members have different cluster secrets: {}", holders(members, |it| it.secrets.first()));
    let action = format!(
        "give all members the same `cluster_secret_file`, and reload them (`systemctl reload aspen`). Until then, {effect}"
    );
    Finding::new(severity, "secrets_differ", message, action)
}

/// Reports the members whose secret has two lines. If the last round of a change misses one, the old secret
/// stays valid. `silent` names the members that have not told their secrets, and may have missed a step.
fn unfinished_change(members: &[Member<'_>], silent: &[String]) -> Option<Finding> {
    let nodes = named(members, |it| it.secrets.len() > 1)?;
    let mut message =
        format!("a change of the cluster secret is unfinished: two secrets are valid on {nodes}");
    let mut action = "finish the steps on all members";
    if let Some(old) = members.iter().find_map(|(_, it)| it.old_secret) {
        let steps =
            grouped(members.iter().filter_map(|(node, it)| Some((step(&it.secrets, old)?, node.named()))));
        for (step, nodes) in &steps {
            let done = match step {
                0 => "Step 1 is missing",
                1 => "Step 1 is done, and the old secret still comes first,",
                2 => "Step 2 is done, and the new secret comes first,",
                _ => "Step 3 is done",
            };
            message = format!("{message}. {done} on {}", nodes.join(", "));
        }
        action = match steps.keys().next() {
            Some(0) => "finish step 1, which adds the new secret",
            Some(1) => {
                "once every program has the new ca.pem, continue with step 2, which puts the new secret first"
            }
            _ => "continue with step 3, which drops the old secret",
        };
    }
    if !silent.is_empty() {
        message = format!("{message}. The step of {} is unknown", silent.join(", "));
        action = "bring every member back before the next step. If one is lost permanently, finish the steps without it";
    }
    let action = format!("{action}. See docs/operating/secrets.md#change-the-secret");
    Some(Finding::new(Severity::Warning, "secret_change_unfinished", message, action))
}

/// The number of steps that a member with the lines `secrets` has taken away from the secret `old`.
fn step(secrets: &[u16], old: u16) -> Option<u8> {
    Some(match secrets {
        [] => return None,
        [only] if *only == old => 0,
        [_] => 3,
        [first, ..] if *first == old => 1,
        _ => 2,
    })
}

fn mixed_auto_tls(members: &[Member<'_>]) -> Option<Finding> {
    let with = named(members, |it| it.auto_tls)?;
    let without = named(members, |it| !it.auto_tls)?;
    let message = format!("auto_tls is set on {with}, but not on {without}");
    let action = "give all members the same setting, and restart one at a time. Until then, a program that trusts only one CA cannot use every member";
    Some(Finding::new(Severity::Warning, "auto_tls_differs", message, action))
}

/// Lists the members that meet `condition`, or returns `None` if none does.
fn named(members: &[Member<'_>], condition: fn(&Setup) -> bool) -> Option<String> {
    let nodes: Vec<_> =
        members.iter().filter(|(_, it)| condition(it)).map(|(node, _)| node.named()).collect();
    (!nodes.is_empty()).then(|| nodes.join(", "))
}

fn tokens(members: &[Member<'_>]) -> Option<Finding> {
    let lists = || members.iter().map(|(_, it)| &it.tokens).filter(|list| !list.is_empty());
    if lists().next()?.iter().any(|token| lists().all(|accepted| accepted.contains(token))) {
        return None;
    }
    let message =
        format!("the members have different node tokens: {}", holders(members, |it| it.tokens.first()));
    let action = "give all members the same `http_token_file`, and reload them (`systemctl reload aspen`). Until then, a program with a node's token cannot use every member";
    Some(Finding::new(Severity::Warning, "tokens_differ", message, action))
}

fn client_cas(members: &[Member<'_>]) -> Option<Finding> {
    let groups = grouped(members.iter().map(|(node, it)| (&it.client_cas, node.named())));
    if groups.len() < 2 {
        return None;
    }
    let each = groups.iter().map(|(cas, nodes)| {
        format!("{} on {}", if cas.is_empty() { "none" } else { "one set of CAs" }, nodes.join(", "))
    });
    let message = format!("the members differ in `client_ca`: {}", Vec::from_iter(each).join("; "));
    let action = "give all members the same `client_ca`. A node reloads a changed file by itself, and a changed setting needs a restart. Until then, some members admit clients that others refuse";
    Some(Finding::new(Severity::Warning, "client_ca_differs", message, action))
}

/// Lists the members in groups of the same fingerprint, such as "one on 1, 2; one on 3".
fn holders(members: &[Member<'_>], fingerprint: fn(&Setup) -> Option<&u16>) -> String {
    let groups = grouped(members.iter().filter_map(|(node, it)| Some((fingerprint(it)?, node.named()))));
    let mut each: Vec<String> = groups.values().map(|nodes| format!("one on {}", nodes.join(", "))).collect();
    // Every client can read the message, so its order must not depend on the secrets.
    each.sort();
    each.join("; ")
}

fn shared_urls(topology: &Topology<'_>) -> Vec<Finding> {
    let urls =
        topology.nodes.iter().filter_map(|node| Some((node.report?.client_urls.join(", "), node.named())));
    let shared = grouped(urls).into_iter().filter(|(urls, nodes)| !urls.is_empty() && nodes.len() > 1);
    let action = "unless that is a load balancer, give each member its own URL in `advertise_client_urls`, and restart one member at a time";
    let findings = shared.map(|(urls, nodes)| {
        let message = format!(
            "nodes {} all advertise {urls}, so programs that read the member list cannot fail over between them",
            nodes.join(", ")
        );
        Finding::new(Severity::Warning, "client_url_shared", message, action)
    });
    findings.collect()
}
