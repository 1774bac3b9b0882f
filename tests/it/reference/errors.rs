//! The page of error codes. Its template describes them; the codes and their HTTP statuses are read from the
//! `match` arms that assign them to the variants of the error enums, and from the calls that build a failure.

use std::collections::{BTreeMap, BTreeSet};

use axum::http::StatusCode;

use super::source::{self, FILES, File, is_word};
use super::{assert_complete, assert_page, row_names, spans};

const TEMPLATE: &str = include_str!("errors.md");

/// The methods that give an error its code.
const CODE_METHODS: [&str; 3] = ["fn code(&self)", "fn body(&self)", "fn code_and_action(&self)"];

/// The functions that build a failure where it happens. Their first argument is its code.
const CONSTRUCTORS: [&str; 5] =
    ["::negative(", "::usage(", "::unavailable(", "::refused(", "::unknown_outcome("];

/// The code of a fixed reply that is sent before a request is parsed, and its status.
const FIXED_REPLY: (&str, u16) = ("tls_required", 400);

/// An arm of a `match`.
struct Arm {
    /// The variants in its pattern, such as `KvError::EmptyKey`.
    variants: Vec<String>,
    /// The first word of its value, with its quotes if it is a string.
    value: &'static str,
}

/// The arms in those functions of a file whose signature contains `marker`.
fn arms(file: &'static File, marker: &str) -> Vec<Arm> {
    let mut arms = Vec::new();
    for (at, _) in file.text.match_indices(marker) {
        let (before, after) = file.text.split_at(at);
        let indent = if before.rsplit('\n').next().unwrap().starts_with(' ') { "    " } else { "" };
        let body = after.split(&format!("\n{indent}}}\n")).next().unwrap();
        let own_type = before.rsplit("\nimpl ").next().unwrap().split(' ').next().unwrap();
        let pieces: Vec<_> = body.split("=>").collect();
        for pair in pieces.windows(2) {
            let paths = pair[0].split(|c| !is_word(c) && c != ':').filter(|word| word.contains("::"));
            let variants = paths.map(|path| path.replace("Self::", &format!("{own_type}::")));
            arms.push(Arm {
                variants: variants.filter(|variant| variant.contains("Error::")).collect(),
                value: first_word(pair[1]),
            });
        }
    }
    arms
}

fn first_word(expression: &str) -> &str {
    let mut words =
        expression.trim_start_matches([' ', '\n', '{', '(']).split(|c| !is_word(c) && c != ':' && c != '"');
    words.next().unwrap()
}

/// The calls in a file that build a failure, each as an arm without variants.
fn constructions(file: &'static File) -> impl Iterator<Item = Arm> {
    // A node's gRPC statuses have constructors with the same names.
    let calls =
        CONSTRUCTORS.iter().filter(|_| file.path.starts_with("cli/") || file.path.starts_with("backup/"));
    let arguments = calls.flat_map(|call| file.text.split(call).skip(1));
    arguments.map(|arguments| Arm { variants: Vec::new(), value: first_word(arguments) })
}

/// The value of a name such as `code::NO_QUORUM`.
fn named_code(path: &str) -> Option<&'static str> {
    let name = path.strip_prefix("code::")?;
    source::strings(source::constant(&format!("model/code:{name}")).1).next()
}

/// The code that an arm gives, unless it delegates to another error.
fn code_of(arm: &Arm) -> Option<String> {
    if let Some(code) = named_code(arm.value) {
        return Some(code.to_owned());
    }
    let is_constant = !arm.value.is_empty() && arm.value.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let literal = if is_constant { source::constant(arm.value).1 } else { arm.value };
    Some(literal.strip_prefix('"')?.strip_suffix('"')?.to_owned())
}

/// The codes that some crates produce, each with its variants.
fn codes(crates: &[&str]) -> BTreeMap<String, Vec<String>> {
    let mut codes: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for file in FILES.iter().filter(|file| crates.iter().any(|name| file.path.starts_with(name))) {
        for arm in CODE_METHODS.iter().flat_map(|method| arms(file, method)).chain(constructions(file)) {
            if let Some(code) = code_of(&arm) {
                codes.entry(code).or_default().extend(arm.variants);
            }
        }
    }
    codes
}

/// The number of a constant such as `StatusCode::NOT_FOUND`.
fn status_of(arm: &Arm) -> Option<u16> {
    let name = arm.value.strip_prefix("StatusCode::")?.replace('_', " ");
    let reason = |number| StatusCode::from_u16(number).ok()?.canonical_reason();
    let number =
        (400..600).find(|&number| reason(number).is_some_and(|text| text.eq_ignore_ascii_case(&name)));
    Some(number.unwrap_or_else(|| panic!("{} is not an error status", arm.value)))
}

/// The codes of a node, each with its status.
fn statuses() -> BTreeMap<String, u16> {
    let files = FILES.iter().filter(|file| file.path.starts_with("api/error"));
    let arms: Vec<_> = files.flat_map(|file| arms(file, "-> StatusCode {")).collect();
    let mut statuses = BTreeMap::from([(FIXED_REPLY.0.to_owned(), FIXED_REPLY.1)]);
    for (code, variants) in codes(&["model/", "api/"]) {
        let matching =
            arms.iter().filter(|arm| arm.variants.iter().any(|variant| variants.contains(variant)));
        let found: BTreeSet<_> = matching.filter_map(status_of).collect();
        assert_eq!(found.len(), 1, "{code} must have one status, and has {found:?}");
        statuses.insert(code, *found.first().unwrap());
    }
    statuses
}

#[test]
fn every_error_code_is_described() {
    let (with_status, without): (Vec<_>, Vec<_>) =
        TEMPLATE.lines().partition(|row| row.contains("{{status}}"));
    let of_nodes = statuses().into_keys().collect();
    assert_complete("error codes", &with_status.into_iter().flat_map(row_names).collect(), &of_nodes);

    let described: BTreeSet<_> = without.into_iter().flat_map(row_names).collect();
    let of_clients: BTreeSet<_> = codes(&["backup/", "client/", "cli/"]).into_keys().collect();
    assert_complete("error codes of clients", &(&described - &of_nodes), &(&of_clients - &of_nodes));
}

#[test]
fn errors_page_is_current() {
    let statuses = statuses();
    let with_status = |row: &str| match row_names(row).next().and_then(|code| statuses.get(&code)) {
        Some(status) => row.replace("{{status}}", &status.to_string()) + "\n",
        None => format!("{row}\n"),
    };
    let names = source::constant("client/:UNCERTAIN").1.split(|c| !is_word(c) && c != ':');
    let uncertain = spans(names.filter_map(named_code));
    let template: String = TEMPLATE.lines().map(with_status).collect();
    assert_page("errors.md", &template, &[("uncertain", uncertain)]);
}
