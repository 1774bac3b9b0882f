use serde_json::{Value, json};

use super::*;

fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    text.encode_utf16().flat_map(unit).collect()
}

fn encodings(text: &str) -> [Vec<u8>; 4] {
    let marked = format!("\u{feff}{text}");
    [text.into(), utf16(&marked, u16::to_le_bytes), utf16(&marked, u16::to_be_bytes), marked.into()]
}

#[test]
fn utf8_and_utf16_give_the_same_text() {
    for text in ["", "a", "# Zürich 🌲\u{fffd}\r\nkey = 1\r\n"] {
        for bytes in encodings(text) {
            assert_eq!(decode(&bytes).as_deref(), Ok(text), "{bytes:?}");
        }
    }
}

#[test]
fn other_encodings_and_nul_are_refused_with_their_position() {
    for (bytes, position) in [
        (&b"a = 1\n# Z\xfcrich\n"[..], (2, 4)),
        (b"secret\0\n", (1, 7)),
        (&utf16("secret", u16::to_le_bytes), (1, 2)),
        (&utf16("secret", u16::to_be_bytes), (1, 1)),
        (b"\xff\xfea\0\n", (1, 2)),
        (b"\xff\xfe\0\xd8a\0", (1, 1)),
        (b"\xff\xfe\0\0a\0\0\0", (1, 1)),
    ] {
        let error = decode(bytes).unwrap_err();
        assert_eq!((error.line, error.column), position, "{}", bytes.escape_ascii());
        assert!(error.to_string().starts_with("it must be saved as UTF-8"), "{error}");
    }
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
