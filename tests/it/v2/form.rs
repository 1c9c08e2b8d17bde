//! Fields of requests are read as by Go.

use lockstep_host::golang::unescape_url as unescape;
use lockstep_host::golang::v2::time;
use lockstep_server::v2::form::{Form, is_form};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::util::soak;

#[test]
fn fields_and_their_errors() {
    /// A text, its fields, and the error.
    type Case = (&'static str, &'static [(&'static str, &'static str)], &'static str);
    let cases: &[Case] = &[
        ("", &[], ""),
        ("a=b&a=c&&d&=e&f==", &[("a", "b"), ("d", ""), ("", "e"), ("f", "=")], ""),
        ("a+b=c+d%20%c3%BC", &[("a b", "c d ü")], ""),
        ("a=%&b=1", &[("b", "1")], "invalid URL escape \"%\""),
        ("a=%2x3&b=%4", &[], "invalid URL escape \"%2x\""),
        ("a=%+1", &[], "invalid URL escape \"%+1\""),
        ("a=%zz&b;c&d=e", &[("d", "e")], "invalid semicolon separator in query"),
        ("b;c&a=%zz", &[], "invalid semicolon separator in query"),
    ];
    for (text, fields, error) in cases {
        let mut form = Form::default();
        assert_eq!(form.add(text.as_bytes()).err().unwrap_or_default(), *error, "{text}");
        for (name, value) in *fields {
            assert_eq!(form.first(name), Some(value.as_bytes()), "{text}: {name}");
        }
        assert_eq!(form.first("x"), None);
    }
    assert_eq!(unescape(b"a+b%2f", false), Ok(b"a+b/".to_vec()));
}

#[test]
fn types_of_bodies() {
    const FORM: &str = "application/x-www-form-urlencoded";
    let cases = [
        (FORM.to_owned(), true, ""),
        (format!(" {} ; charset=\"a\\\";b\" ;", FORM.to_uppercase()), true, ""),
        (format!("{FORM}; ="), true, "mime: invalid media parameter"),
        (format!("{FORM}; a"), true, "mime: invalid media parameter"),
        (format!("{FORM}; a=\"b"), true, "mime: invalid media parameter"),
        (format!("{FORM}; a=b; A=c"), true, "mime: duplicate parameter name"),
        ("text/plain".to_owned(), false, ""),
        ("text".to_owned(), false, ""),
        (String::new(), false, "mime: no media type"),
        ("a b".to_owned(), false, "mime: expected slash after first token"),
        ("a/".to_owned(), false, "mime: expected token after slash"),
        ("a/b/c".to_owned(), false, "mime: unexpected content after media subtype"),
    ];
    for (kind, expected, error) in cases {
        let (found, result) = is_form(kind.as_bytes());
        assert_eq!((found, result.err().unwrap_or_default().as_str()), (expected, error), "{kind:?}");
    }
}

#[test]
fn times_have_no_zeros_at_the_end() {
    let cases = [
        (0, "1970-01-01T00:00:00Z"),
        (1_500_000_000, "1970-01-01T00:00:01.5Z"),
        (946_684_800_000_000_001, "2000-01-01T00:00:00.000000001Z"),
        (-1, "1969-12-31T23:59:59.999999999Z"),
    ];
    cases.iter().for_each(|(ns, expected)| assert_eq!(time(*ns), *expected));
}

proptest! {
    #![proptest_config(soak::property(500, 1))]

    #[test]
    fn escaped_fields_are_read_as_they_were(fields in vec((vec(any::<u8>(), 1..9), vec(any::<u8>(), 0..9)), 0..5)) {
        let escape = |bytes: &[u8]| bytes.iter().map(|byte| format!("%{byte:02x}")).collect::<String>();
        let text = fields.iter().map(|(name, value)| format!("{}={}", escape(name), escape(value)));
        let text: Vec<String> = text.collect();
        let mut form = Form::default();
        prop_assert_eq!(form.add(text.join("&").as_bytes()), Ok(()));
        for (name, _) in &fields {
            let first = fields.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_slice());
            if let Ok(name) = std::str::from_utf8(name) {
                prop_assert_eq!(form.first(name), first);
            }
        }
    }

    #[test]
    fn arbitrary_texts_do_no_harm(text in vec(any::<u8>(), 0..60), of in "[;,=a/\" %\\\\]{0,12}") {
        let _ = (Form::default().add(&text), is_form(&text), is_form(of.as_bytes()), unescape(&text, true));
    }
}
