//! Holds the documents to what is there: every file that one names, every place that one links to, and every
//! command of the programs that one shows.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use aspen_cli::Cli;
use aspen_node::config::Flags;
use clap::CommandFactory;

/// What is looked through.
const DOCUMENTS: &[&str] =
    &["AGENTS.md", "CHANGELOG.md", "CONTRIBUTING.md", "README.md", "SECURITY.md", "docs", "fuzz"];

/// The ends of names that are files of this repository.
const ENDINGS: &[&str] = &[".md", ".nix", ".py", ".rs", ".service", ".sh", ".yml"];

/// Where nothing of this repository is kept.
const NOT_OURS: &[&str] = &[".git", "target"];

/// Files that documents name and that are not here.
const ELSEWHERE: &[&str] = &[
    // A user's own: the example for NixOS.
    "aspen-fleet.nix",
    "berlin.nix",
];

fn files_below(dir: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(dir).expect("the repository can be listed") {
        let path = entry.expect("the repository can be listed").path();
        let name = path.file_name().and_then(|name| name.to_str()).expect("names are text");
        if NOT_OURS.contains(&name) {
            continue;
        }
        if path.is_dir() && !path.is_symlink() {
            files_below(&path, files);
        } else {
            files.push(path);
        }
    }
}

fn documents(root: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    files_below(root, &mut files);
    files.retain(|file| {
        DOCUMENTS.iter().any(|name| file.starts_with(root.join(name)))
            && file.extension().is_some_and(|extension| extension == "md")
    });
    files
}

/// The text of a document without its blocks of code.
fn prose(text: &str) -> String {
    let mut is_code = false;
    let mut prose = String::new();
    for line in text.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if !is_code {
            prose += line;
            prose.push('\n');
        }
    }
    prose
}

/// The names between backticks that are names of files.
fn named_files(prose: &str) -> Vec<&str> {
    let is_of_a_path = |c: char| c.is_ascii_alphanumeric() || "/._-".contains(c);
    let spans = prose.split('`').skip(1).step_by(2).filter(|span| !span.starts_with(['/', '.', '~']));
    let words = spans.flat_map(|span| span.split_whitespace());
    words
        .filter(|word| word.chars().all(is_of_a_path) && ENDINGS.iter().any(|end| word.ends_with(end)))
        .collect()
}

/// What a document links to within the repository: a file, a heading of it, or both.
fn links(prose: &str) -> Vec<(&str, Option<&str>)> {
    let targets = prose.split("](").skip(1).filter_map(|rest| rest.split_once(')').map(|(target, _)| target));
    let inside = targets.filter(|target| !target.contains("://"));
    inside
        .map(|target| target.split_once('#').map_or((target, None), |(file, place)| (file, Some(place))))
        .collect()
}

/// The anchors of a document's headings.
fn anchors(text: &str) -> Vec<String> {
    let prose = prose(text);
    let headings =
        prose.lines().filter_map(|line| line.strip_prefix('#')).map(|line| line.trim_start_matches('#'));
    let anchor = |heading: &str| {
        let kept = heading.trim().to_lowercase();
        let kept = kept.chars().filter(|c| c.is_alphanumeric() || " -_".contains(*c));
        kept.map(|c| if c == ' ' { '-' } else { c }).collect()
    };
    headings.map(anchor).collect()
}

#[test]
fn every_file_and_place_that_a_document_names_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    files_below(root, &mut files);
    let is_there = |name: &str| {
        let end = Path::new(name);
        ELSEWHERE.contains(&name) || files.iter().any(|file| file.ends_with(end))
    };
    let documents = documents(root);
    assert!(documents.len() > 30, "{} documents are looked through", documents.len());
    let mut wrong = Vec::new();
    let mut looked_at = 0;
    for document in &documents {
        let text = fs::read_to_string(document).unwrap();
        let name = document.strip_prefix(root).unwrap().display();
        let prose = prose(&text);
        for file in named_files(&prose) {
            looked_at += 1;
            if !is_there(file) {
                wrong.push(format!("{name} names `{file}`, which is nowhere"));
            }
        }
        for (file, place) in links(&prose) {
            looked_at += 1;
            let target = match file {
                "" => document.clone(),
                file => document.parent().unwrap().join(file),
            };
            if !target.exists() {
                wrong.push(format!("{name} links to {file}, which is nowhere"));
            } else if let Some(place) = place
                && !anchors(&fs::read_to_string(&target).unwrap()).iter().any(|anchor| anchor == place)
            {
                wrong.push(format!("{name} links to {file}#{place}, and there is no such heading"));
            }
        }
    }
    assert!(looked_at > 200, "{looked_at} names are looked at");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn names_links_and_headings_are_found_and_code_is_passed_over() {
    let text = "See `src/a.rs` and `cargo run x.sh`, [there](b.md#one-two), [here](#c).\n```\n`not/me.rs`\n```\n## One: two\n";
    let prose = prose(text);
    assert_eq!(named_files(&prose), ["src/a.rs", "x.sh"]);
    assert_eq!(links(&prose), [("b.md", Some("one-two")), ("", Some("c"))]);
    assert_eq!(anchors(text), ["one-two"]);
}

/// The commands of Aspen's own programs that a document shows, in prose and in blocks, as words.
fn shown_commands(text: &str) -> Vec<Vec<String>> {
    let prose = prose(text);
    let spans = prose.split('`').skip(1).step_by(2).map(str::to_owned);
    // A command goes on over lines that end in a backslash.
    let joined = text.replace("\\\n", " ");
    let mut is_code = false;
    let mut lines = Vec::new();
    for line in joined.lines() {
        if line.trim_start().starts_with("```") {
            is_code = !is_code;
        } else if is_code {
            lines.push(line.trim_start().trim_start_matches("$ ").to_owned());
        }
    }
    let ours =
        |words: &Vec<String>| words.first().is_some_and(|first| first == "aspen" || first == "aspen-node");
    let words = |line: String| {
        let command = line.split([';', '|', '&', '>', '#', '$', '(']).next().unwrap_or_default().to_owned();
        command.split_whitespace().map(str::to_owned).collect::<Vec<_>>()
    };
    spans.chain(lines).map(words).filter(ours).collect()
}

/// What is wrong with a command as it is shown: a subcommand or a flag that the program does not have.
fn mistake(words: &[String]) -> Option<String> {
    let mut command = match &*words[0] {
        "aspen" => Cli::command(),
        _ => Flags::command(),
    };
    command.build();
    let mut command = &command;
    let mut words = words[1..].iter();
    while let Some(word) = words.next() {
        if let Some(flag) = word.strip_prefix("--").filter(|flag| !flag.is_empty()) {
            let (name, value) =
                flag.split_once('=').map_or((flag, None), |(name, value)| (name, Some(value)));
            let has_name = |argument: &&clap::Arg| {
                argument.get_long_and_visible_aliases().is_some_and(|names| names.contains(&name))
            };
            let Some(known) = command.get_arguments().find(has_name) else {
                return Some(format!("`{}` has no --{name}", command.get_name()));
            };
            if known.get_action().takes_values() && value.is_none() {
                words.next();
            }
        } else if let Some(below) = command.find_subcommand(word) {
            command = below;
        } else if command.has_subcommands() && word.chars().all(|c| c.is_ascii_lowercase() || c == '-') {
            return Some(format!("`{}` has no subcommand {word}", command.get_name()));
        }
    }
    None
}

#[test]
fn every_command_that_a_document_shows_is_one_that_the_programs_take() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut wrong = Vec::new();
    let mut looked_at = 0;
    for document in documents(root) {
        for words in shown_commands(&fs::read_to_string(&document).unwrap()) {
            looked_at += 1;
            if let Some(mistake) = mistake(&words) {
                let name = document.strip_prefix(root).unwrap().display();
                wrong.push(format!("{name} shows `{}`, and {mistake}", words.join(" ")));
            }
        }
    }
    assert!(looked_at > 100, "{looked_at} commands are looked at");
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn commands_with_a_mistake_are_found() {
    let mistake = |line: &str| mistake(&shown_commands(&format!("See `{line}`."))[0]);
    assert_eq!(mistake("aspen get key --rev 1 | cat --nonsense"), None);
    assert_eq!(mistake("aspen --addr 127.0.0.1:1 member list"), None);
    assert_eq!(mistake("aspen history --until 14:10"), None);
    assert!(mistake("aspen member lst").unwrap().contains("lst"));
    assert!(mistake("aspen get key --revision 1").unwrap().contains("--revision"));
    assert!(mistake("aspen-node --dir x").unwrap().contains("--dir"));
    assert_eq!(shown_commands("```sh\n$ aspen put \\\n  a b\nls\n```"), [["aspen", "put", "a", "b"]]);
}

#[test]
fn rust_code_in_the_client_documents_is_that_of_the_tested_examples() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let read = |file: &str| fs::read_to_string(root.join(file)).unwrap();
    let service = read("examples/service.rs");
    let service = &service[service.find("\nuse ").unwrap() + 1..];
    let front_page = read("src/client/lib.rs").replace("//! ", "").replace("//!", "");
    assert!(front_page.contains(service), "the crate's front page differs from examples/service.rs");
    assert!(read("docs/client.md").contains(service), "docs/client.md differs from examples/service.rs");
    // The examples in doc comments are compiled as doctests.
    let of_calls = ["json", "lease/held", "lease/last_start", "lease/lock", "list", "txn"]
        .map(|name| read(&format!("src/client/{name}.rs")))
        .concat();
    let of_calls = ["    /// ", "    ///", "/// ", "//! ", "//!"]
        .iter()
        .fold(of_calls, |text, marker| text.replace(marker, ""));
    let examples = read("examples/hello.rs") + &read("examples/watch.rs") + &front_page + &of_calls;
    let of_node =
        ["examples/embedded.rs", "src/embedded/bootstrap.rs", "src/embedded/testing.rs"].map(read).concat();
    let examples = examples + &of_node.replace("//! ", "").replace("//!", "");
    let examples = examples + &read("src/embedded/bootstrap/commands.rs").replace("    /// ", "");
    let examples = examples + &read("examples/replicated.rs");
    for document in ["docs/client.md", "src/client/README.md", "docs/embedding.md"] {
        let text = read(document);
        let blocks: Vec<_> = text.split("```rust\n").skip(1).collect();
        assert!(!blocks.is_empty(), "{document} shows no Rust code");
        for block in blocks {
            let (code, _) = block.split_once("```").expect("the block is closed");
            assert!(examples.contains(code), "{document} shows code that is in no example:\n{code}");
        }
    }
}

#[test]
fn the_index_links_to_every_page() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let index = root.join("docs/README.md");
    let text = prose(&fs::read_to_string(&index).unwrap());
    let linked: Vec<_> = links(&text).into_iter().map(|(file, _)| root.join("docs").join(file)).collect();
    let mut pages = documents(root);
    // The decision records have an index of their own.
    pages.retain(|page| page.starts_with(root.join("docs")) && !page.starts_with(root.join("docs/adr")));
    pages.retain(|page| *page != index && !linked.contains(page));
    assert!(pages.is_empty(), "docs/README.md does not link to {pages:?}");
}

/// The contents of all files below `dir` whose paths have this ending.
fn contents_below(dir: &Path, ending: &str) -> String {
    let mut files = Vec::new();
    files_below(dir, &mut files);
    files.retain(|file| file.to_string_lossy().ends_with(ending));
    files.iter().map(|file| fs::read_to_string(file).expect("sources are text")).collect()
}

#[test]
fn the_page_on_dependencies_names_exactly_the_pinned_versions() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("docs/internals/dependencies.md")).unwrap();
    let headings = page.lines().filter_map(|line| line.strip_prefix("## `"));
    let listed: BTreeSet<_> =
        headings.flat_map(|line| line.split(", `")).filter_map(|name| name.split_once("` ")).collect();
    let manifests = fs::read_to_string(root.join("Cargo.toml")).unwrap()
        + &contents_below(&root.join("src"), "Cargo.toml");
    let pinned: BTreeSet<_> = manifests
        .lines()
        .filter(|line| !line.starts_with("aspen-"))
        .filter_map(|line| Some((line.split_once(' ')?.0, line.split_once("\"=")?.1.split_once('"')?.0)))
        .collect();
    assert_eq!(listed, pinned, "the headings of docs/internals/dependencies.md differ from the pins");

    let page = fs::read_to_string(root.join("docs/reference/embedding.md")).unwrap();
    // An embedded node has no Hiqlite.
    for (name, version) in pinned.into_iter().filter(|(name, _)| *name != "hiqlite") {
        let is_named =
            |row: &str| row.contains(&format!("`{name}`")) && row.ends_with(&format!("| {version} |"));
        assert!(page.lines().any(is_named), "docs/reference/embedding.md lacks the pin of {name} {version}");
    }
}

#[test]
fn every_workaround_on_the_page_on_dependencies_has_guards_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("docs/internals/dependencies.md")).unwrap();
    let code = ["src", "tests"].map(|dir| contents_below(&root.join(dir), ".rs")).concat();
    let functions: BTreeSet<_> = code.split("fn ").filter_map(|rest| rest.split('(').next()).collect();
    let simulations = contents_below(&root.join("tests/sim/src"), ".rs");
    let rows = page.lines().filter(|line| line.starts_with("| `"));
    for guard in rows.flat_map(|row| row.split(" | ").nth(2).unwrap().split(", ")) {
        let words: Vec<_> = guard.split(' ').map(|word| word.trim_matches('`')).collect();
        let exists = match words.as_slice() {
            ["simulation", name] => simulations.contains(&format!("\"{name}\"")),
            ["just", "e2e", suite, arguments @ ..] => {
                fs::read_to_string(root.join(format!("tests/e2e/{suite}/run.sh")))
                    .is_ok_and(|script| arguments.iter().all(|argument| script.contains(argument)))
            }
            [lint] if lint.starts_with("clippy::") => code.contains(&format!("#[deny({lint})]")),
            [test] => functions.contains(test),
            _ => false,
        };
        assert!(exists, "docs/internals/dependencies.md names the guard {guard}, which does not exist");
    }
}

#[test]
fn every_departure_from_openraft_names_tests_or_injected_bugs_that_exist() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("docs/internals/architecture.md")).unwrap();
    let code = ["src", "tests"].map(|dir| contents_below(&root.join(dir), ".rs")).concat();
    let rows: Vec<_> = page.lines().filter(|line| line.starts_with("| **")).collect();
    assert!(rows.len() >= 3, "{} departures are listed", rows.len());
    for row in rows {
        let last_cell = row.rsplit('|').nth(1).unwrap();
        let names: Vec<_> = last_cell.split('`').skip(1).step_by(2).collect();
        assert!(!names.is_empty(), "nothing shows {row}");
        for name in names {
            let exists = code.contains(&format!("fn {name}(")) || code.contains(&format!("Bug::{name}"));
            assert!(exists, "docs/internals/architecture.md names {name}, which does not exist");
        }
    }
}

#[test]
fn the_security_page_names_exactly_the_files_with_unsafe_code() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("SECURITY.md")).unwrap();
    let rows = page.lines().filter(|line| line.starts_with("| `src/"));
    let listed: BTreeSet<_> = rows.map(|row| root.join(row.split('`').nth(1).unwrap())).collect();
    let mut files = Vec::new();
    files_below(&root.join("src"), &mut files);
    files.retain(|file| file.extension().is_some_and(|extension| extension == "rs"));
    // The lint refuses all unsafe code without an attribute that names it.
    files.retain(|file| fs::read_to_string(file).unwrap().contains("unsafe_code"));
    assert_eq!(listed, BTreeSet::from_iter(files));
}

#[test]
fn the_security_page_names_exactly_the_protocols_that_unknown_peers_may_open() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let page = fs::read_to_string(root.join("SECURITY.md")).unwrap();
    let listed: BTreeSet<_> = page.split('`').filter_map(|span| span.strip_prefix("aspen/")).collect();
    // The unit test in that file compares these lines with the table.
    let source = fs::read_to_string(root.join("src/transport/wire/protocols.rs")).unwrap();
    let rows = source.lines().filter_map(|line| line.trim_start().strip_prefix("\"aspen/"));
    let open: BTreeSet<_> =
        rows.filter(|row| row.contains(" Anyone ")).filter_map(|row| row.split('/').next()).collect();
    assert!(!open.is_empty());
    assert_eq!(listed, open);
}
