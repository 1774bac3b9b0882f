//! The help fits a terminal, and the usual verbs are accepted.

use super::*;
use crate::syntax::{etcdctl, help};

#[test]
fn every_help_fits_a_terminal_and_keeps_its_words() {
    let mut program = Cli::command();
    program.build();
    let mut pending = vec![program];
    while let Some(mut command) = pending.pop() {
        for text in [command.render_help().to_string(), command.render_long_help().to_string()] {
            let lines = help::fit(&text);
            let [pasted, original] = [&lines.join("\n"), &text].map(|help| help.replace("\\\n", ""));
            assert!(pasted.split_whitespace().eq(original.split_whitespace()), "{text}");
            for line in lines {
                assert!(line.chars().count() <= 80, "{line}");
            }
        }
        pending.extend(command.get_subcommands().cloned());
    }
}

#[test]
fn other_verbs_name_the_same_commands() {
    let parse =
        |line: &str| format!("{:?}", Cli::try_parse_from(format!("aspen {line}").split(' ')).unwrap());
    for (other, usual) in [
        ("revert 7", "undo 7"),
        ("show a", "get a"),
        ("remove a", "del a"),
        ("user show a", "user get a"),
        ("role remove a", "role delete a"),
        ("node get 1", "node show 1"),
        ("lease get 7", "lease show 7"),
        ("member delete 1", "member remove 1"),
        ("client remove a", "client revoke a"),
    ] {
        assert_eq!(parse(other), parse(usual));
    }
    let mistyped = ["revert", "7", "--key", "a", "--endpoints", "127.0.0.1:1"].map(std::ffi::OsString::from);
    assert_eq!(etcdctl::hint(&mistyped), None, "a hint without --key would undo other keys too");
}

#[test]
fn example_below_a_caption_can_still_be_pasted() {
    let example = "    aspen-node --initial-cluster berlin,paris,rome --cluster-secret-file ./cluster-secret";
    let lines = help::fit(example);
    assert!(lines.len() == 2 && lines[0].ends_with(" \\"), "{lines:?}");
}
