//! `aspen export` and `aspen import --file`.

use std::fs;

use super::Store;

const EXPORT: &str = r#"{
  "prefix": "app/",
  "keys": [
    {"key": "app/a", "value": "grüße\r\n"},
    {"key": "app/b", "value": ""},
    {"key": {"base64": "YXBwL/8="}, "value": {"base64": "AA=="}}
  ]
}
"#;

#[tokio::test]
async fn export_reads_the_same_however_it_was_saved() {
    let store = Store::start(&[]).await;
    store.put_leased("app/leased", 1);
    let windows = format!("\u{feff}{}", EXPORT.replace('\n', "\r\n"));
    let utf16: Vec<_> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [EXPORT.as_bytes(), windows.as_bytes(), &utf16] {
        fs::write(store.0.dir().join("app.json"), file).unwrap();
        store.put("app/a=wrong app/extra=wrong other=kept");
        store.expect("import --file app.json --replace --dry-run", 0, &["delete        app/extra"]);
        store.expect("import --file app.json --replace", 0, &["1 changed", "1 deleted"]);
        store.expect("export --prefix app/", 0, &[EXPORT, "left out 1 key with a lease"]);
    }
}

#[tokio::test]
async fn bad_export_names_its_line_and_changes_nothing() {
    let store = Store::start(&[]).await;
    let large = format!(r#""{}""#, "x".repeat(2 << 20));
    for (right, wrong, problem) in [
        (r#""""#, &large[..], "large"),
        ("app/b", "app/a", "line 4 is repeated"),
        ("app/b", "b", "outside"),
        ("app/b", "", "empty key"),
        (r#""""#, "5", "in quotes"),
        (r#""""#, "“”", "expected value"),
        (r#""""#, r#"{"base64": "?"}"#, "invalid base64"),
        (r#""""#, r#""", "lease": 1"#, "unknown field"),
        (r#""""#, r#""", "value": "x""#, "duplicate field"),
        (r#", "value": """#, "", "missing field"),
    ] {
        fs::write(store.0.dir().join("app.json"), EXPORT.replace(right, wrong)).unwrap();
        store.expect("import --file app.json", 2, &[problem, "at line 5"]);
    }
    store.expect(&format!("import {} --dry-run", store.node().http()), 2, &["cannot be used with"]);
    assert!(store.content().is_empty());
}

#[tokio::test]
async fn overwrite_writes_what_differs_and_says_why_it_keeps_the_rest() {
    let store = Store::start(&[]).await;
    store.put("app/a=old app/extra=old");
    store.put_leased("app/leased", 1);
    let keys =
        ["a", "b", "leased"].map(|name| serde_json::json!({"key": format!("app/{name}"), "value": "new"}));
    fs::write(
        store.0.dir().join("app.json"),
        serde_json::json!({"prefix": "app/", "keys": keys}).to_string(),
    )
    .unwrap();
    let (leased, extra) =
        ("1 kept, because an import changes no key that has a lease", "1 kept, although not in the file");
    let listed = "add           app/b\nkeep extra    app/extra\nkeep leased   app/leased";
    store.expect("import --file app.json --dry-run", 0, &["keep value    app/a", listed, "use --replace"]);
    store.expect("import --file app.json --dry-run --overwrite", 0, &["change        app/a", listed]);
    store.expect("import --file app.json", 1, &["1 added", "1 kept with a different value", leased, extra]);
    let said = store.expect("import --file app.json --overwrite", 1, &["1 changed", leased, extra]);
    assert!(!said.contains("meanwhile"), "{said}");
    assert_eq!(store.content(), ["app/a=new", "app/b=new", "app/extra=old", "app/leased=leased"]);
}

#[tokio::test]
async fn report_does_not_advise_a_replace_that_would_be_refused() {
    let store = Store::start(&[]).await;
    store.put("a=old");
    let restore = format!("restore --prefix= --rev {}", store.revision());
    store.put("a=new b=new");
    fs::write(store.0.dir().join("all.json"), r#"{"prefix": "", "keys": []}"#).unwrap();
    for words in ["import --file all.json", &restore] {
        let said = store.expect(words, 0, &["kept"]);
        assert!(!said.contains("--replace"), "{said}");
    }
}

#[tokio::test]
async fn dry_run_shows_values_only_on_request_and_can_fail_on_drift() {
    let store = Store::start(&[]).await;
    fs::write(store.0.dir().join("app.json"), EXPORT).unwrap();
    store.json("import --file app.json");
    store.put_leased("app/leased", 1);
    let check = "import --file app.json --dry-run --exit-code";
    store.expect(check, 0, &["3 already equal"]);

    store.put("app/extra=secret");
    assert!(!store.expect(check, 1, &["differs from the file in 1 key"]).contains("secret"));
    store.expect("import --file app.json --replace --dry-run", 0, &["would delete 1 key;"]);
    let deleted = store.expect("import --file app.json --replace", 0, &["deleted 1 key in one write"]);
    assert!(!deleted.contains("imported"), "{deleted}");

    store.put("app/a=grüße app/extra=secret");
    let listed = "change        app/a\n-grüße\n+grüße\\r\n+\ndelete        app/extra\n-secret\n";
    store.expect(&format!("{check} --replace --diff"), 1, &[listed, "would import 1 key and delete 1;"]);
    assert_eq!(
        store.json("import --file app.json --dry-run --diff")["differences"][1],
        serde_json::json!({
            "action": "keep_new", "key": "app/extra", "old_value": "secret", "new_value": null, "encoding": "utf8"
        })
    );
    let before = store.revision();
    for (words, part) in [
        ("import --file app.json --replace --diff", "--dry-run"),
        ("import --file app.json --replace --exit-code", "--dry-run"),
        ("import app.json", "pass it with --file"),
        ("import http://localhost", "it needs a port"),
        ("restore --prefix app/ --rev 2 --replace --diff", "--dry-run"),
        ("restore old.aspen --output copy --diff", "cannot be used with"),
        ("restore --abort --diff", "cannot be used with"),
    ] {
        store.expect(words, 2, &[part]);
    }
    assert_eq!(store.revision(), before);
}
