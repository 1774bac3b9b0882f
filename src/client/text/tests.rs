use serde_json::{Value, json};

use super::*;

fn encodings(text: &str) -> Vec<Vec<u8>> {
    let each = |text: String| {
        let utf16 = |unit: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(unit).collect();
        [utf16(u16::to_le_bytes), utf16(u16::to_be_bytes), text.clone().into_bytes()]
    };
    [text.to_owned(), format!("\u{feff}{text}")].into_iter().flat_map(each).collect()
}

#[test]
fn utf8_and_utf16_give_the_same_text() {
    for text in ["", "a", "# Zürich 🌲\r\nkey = 1\r\n"] {
        for bytes in encodings(text) {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
    }
}

#[test]
fn other_encodings_are_named() {
    assert_eq!(decode(b"a = 1\n# Z\xfcrich\n"), Err(EncodingError::NotUtf8 { line: 2 }));
    assert_eq!(decode(b"\xff\xfea\0\n"), Err(EncodingError::NotUtf16));
    assert_eq!(decode(b"\xff\xfe\0\xd8a\0"), Err(EncodingError::NotUtf16));
    assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(EncodingError::Utf32));
}

#[test]
fn a_file_is_read_up_to_its_limit() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, "abcd").unwrap();
    assert_eq!(read(file.path(), 4).unwrap(), "abcd");
    assert_eq!(read(file.path(), 3).unwrap_err().kind(), io::ErrorKind::FileTooLarge);
}

#[test]
fn a_hash_begins_a_comment_unless_the_file_has_nothing_else() {
    assert_eq!(secret_lines("#berlin\r\n\r\n one\u{a0}\rtwo\u{200b}\n# end"), ["one", "two"]);
    assert_eq!(secret_lines("#q7Zr0pLw2x\n#0123456789\n"), ["#q7Zr0pLw2x", "#0123456789"]);
    for commented in ["#berlin-production\n", "#k8s-production-token-2\n", "#berlin\n#q7Zr0pLw2x"] {
        assert_eq!(secret_lines(commented), [""; 0], "{commented}");
    }
    assert_eq!(secret_lines("# revoked:\n#one\n"), [""; 0]);
}

#[test]
fn a_key_survives_wrapping_quotes_and_upper_case() {
    for saved in ["abcdef", "# key\nABC\r\n  DEF\r\n", "\"abcdef\"\n", "“abc def”"] {
        assert_eq!(encoded_word(saved), "abcdef");
    }
    assert_eq!(encoded_word("\""), "\"");
}

#[test]
fn json_is_read_in_each_encoding_and_its_strings_are_unchanged() {
    for bytes in encodings("{\"a\": \"\u{feff}“b\u{a0}”\"}") {
        assert_eq!(from_json::<Value>(&bytes).unwrap(), json!({ "a": "\u{feff}“b\u{a0}”" }));
    }
}

#[test]
fn a_json_error_names_its_invisible_cause_and_no_other() {
    let error = |bytes: &[u8]| from_json::<Value>(bytes).unwrap_err().to_string();
    assert!(error("{\n\"ä\":\u{a0}1}".as_bytes()).contains("found a no-break space (U+00A0)"));
    assert!(error("{“a”: 1}".as_bytes()).contains("a typographic quote"));
    assert!(error(b"{\"a\": \"Z\xfcrich\"}").contains("save it as UTF-8"));
    assert!(!error("{\"a\": \"“b”\",}".as_bytes()).contains("typographic"));
    for (json, position) in [("{\n\"ä\":\u{a0}1}".as_bytes(), (2, 6)), (b"\xff\xfe{", (1, 1))] {
        let error = from_json::<Value>(json).unwrap_err();
        assert_eq!((error.line(), error.column()), position, "{error}");
    }
    assert!(error(b"\xff\xfe{").contains("not valid UTF-16"));
}
