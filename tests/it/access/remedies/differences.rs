//! A new token or secret has reached only some of the machines.

use super::{Machines, NEW_SECRET, NEW_TOKEN, OLD_SECRET, OLD_TOKEN, get, replace};
use crate::support::wait_until;

#[test]
fn doctor_reports_a_forgotten_machine_but_no_change_in_three_rounds() {
    let machines = Machines::start("");
    let nodes = &machines.nodes;
    let doctor = |token| get(&nodes[0], token, "/doctor").ok().to_string();
    for (name, old, new) in [("secret", OLD_SECRET, NEW_SECRET), ("token", OLD_TOKEN, NEW_TOKEN)] {
        println!("phase: one machine has another {name}");
        let code = format!("{name}s_differ");
        replace(&nodes[2..], name, new);
        wait_until(&code, || doctor(OLD_TOKEN).contains(&code));
        replace(&nodes[2..], name, old);

        println!("phase: the {name} is changed in three rounds");
        let token = if name == "token" { NEW_TOKEN } else { OLD_TOKEN };
        for lines in [format!("{old}\n{new}"), format!("{new}\n{old}"), new.to_owned()] {
            for machine in nodes.chunks(1) {
                replace(machine, name, &lines);
                let diagnosis = doctor(token);
                assert!(!diagnosis.contains(&code), "{diagnosis}");
            }
        }
    }
}
