//! Transactions that `lockstepctl txn` reads from files. The encoding and the line ends that an editor chose do not
//! change the transaction. A truncated transaction is refused with a message that says what is missing. `put` reads
//! a value from standard input as bytes, which stay unchanged.

use std::path::Path;

use lockstep::proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use lockstep::proto::etcdserverpb::request_op::Request;
use lockstep::proto::etcdserverpb::{Compare, PutRequest, RequestOp, TxnRequest};
use lockstep_ctl::commands::txn;
use lockstep_host::text::lines::{Line, Lines};
use proptest::collection::vec;
use proptest::prelude::*;

use super::{Server, Talk, our_etcdctl, speak, split};
use crate::util::soak;

fn read(text: &[u8]) -> Result<TxnRequest, String> {
    txn::read(text, true, |_| ()).map_err(|failure| {
        assert_eq!(failure.code, 3);
        failure.message.expect("a refusal says why")
    })
}

/// Returns the text in the forms in which editors, shells and Windows save it.
fn forms(text: &str) -> Vec<(&'static str, Vec<u8>)> {
    let utf16 = |text: &str, big: bool| -> Vec<u8> {
        text.encode_utf16().flat_map(|unit| if big { unit.to_be_bytes() } else { unit.to_le_bytes() }).collect()
    };
    let marked = format!("\u{feff}{text}");
    let crlf = text.replace('\n', "\r\n");
    vec![
        ("as it is", text.into()),
        ("byte-order mark", marked.clone().into()),
        ("UTF-16 LE", utf16(&marked, false)),
        ("UTF-16 BE", utf16(&marked, true)),
        ("CRLF", crlf.clone().into()),
        ("CRLF, UTF-16 LE", utf16(&format!("\u{feff}{crlf}"), false)),
    ]
}

#[test]
fn a_transaction_is_the_same_in_every_encoding() {
    let text = "mod(\"k\u{10a}\") > \"0\"\n\nput r \"yes \u{a0a} \u{1f600}\"\nget r\n\nput r no\n\n";
    let expected = read(text.as_bytes()).expect("a transaction");
    assert_eq!((expected.compare.len(), expected.success.len(), expected.failure.len()), (1, 2, 1));
    let ends = [text, text.trim_end(), text.strip_suffix('\n').unwrap(), &format!("{text}\n\n")].map(str::to_owned);
    for end in ends {
        for (form, bytes) in forms(&end) {
            assert_eq!(read(&bytes).as_ref(), Ok(&expected), "{form}: {:?}", &end[text.trim_end().len() - 2..]);
        }
    }
    let others = [
        ("CR", text.trim_end().replace('\n', "\r")),
        ("spaces in empty lines", text.replace("\n\n", "\n \t\n")),
        ("an ideographic space", text.replace("\n\n", "\n\u{3000}\n")),
        ("no-break spaces between the words of a compare", text.replace(" > ", "\u{a0}> \u{2003}")),
        ("spaces around", text.replace("get r", "\t get  r\u{a0} ")),
        ("two files put together", text.replace("get r", "\u{feff}get r")),
    ];
    for (form, text) in others {
        assert_eq!(read(text.as_bytes()).as_ref(), Ok(&expected), "{form}");
    }
    // A value may contain bytes of any code page.
    let latin = read(b"\nput k \"\xfc\"\n\n").expect("a transaction");
    assert!(matches!(&latin.success[0].request, Some(Request::RequestPut(put)) if put.value == b"\xfc"[..]));
}

#[test]
fn a_truncated_transaction_is_refused_with_what_is_missing() {
    let cases: &[(&[u8], &str)] = &[
        (b"", "the transaction is empty: compares, an empty line,"),
        (b"\xff\xfe", "the transaction is empty"),
        (b"\n\n", "the transaction is empty: there are neither"),
        (b"mod(\"a\") > \"1\"\n", "ends within its compares"),
        (b"mod(\"a\") >", "ends within its compares"),
        (b"\n", "ends within its success requests"),
        (b"\nput a b\n", "ends within its success requests: an empty line has to end them"),
        (b"\nput a \"b", "ends within its success requests"),
        (b"\n\0\n\0p", "UTF-16 without a byte-order mark"),
        (b"\xff\xfe\x00\xd8\n\0", "line 1 is neither valid UTF-8 nor valid UTF-16"),
        ("mod(“a”) > “1”\n\n\n".as_bytes(), "(U+201C looks like a quote but is not one: use \")"),
        ("\nput\u{a0}a b\n\n".as_bytes(), "(U+00A0 looks like a space but is not one: use a plain space)"),
    ];
    for (text, expected) in cases {
        let why = read(text).expect_err("it is refused");
        assert!(why.contains(expected), "{}: {why}", text.escape_ascii());
    }
    // Ctrl-D on a terminal cancels the transaction: nothing is executed.
    let typed = txn::read(&b"\nput a b\n\n"[..], false, |_| ()).expect_err("it is refused");
    assert!(typed.message.is_some_and(|why| why.contains("ends within its failure requests")));
    let long = [b"\nput a ", vec![b'x'; 9 << 20].as_slice(), b"\n\n\n"].concat();
    assert_eq!(read(&long), Err("line 2 too long".to_owned()));
}

/// The client does not decode the bytes of a value, but it decodes the input of `watch -i`, which is text.
#[test]
fn values_stay_bytes_and_lines_are_read_as_text() {
    let links = tempfile::tempdir().unwrap();
    let program = our_etcdctl(links.path());
    let server = Server::start(Path::new(env!("CARGO_BIN_EXE_lockstepd")), &[]);
    for value in [r"\xff\xfea\x00\n\x00", r"\xef\xbb\xbfa\r\n", r"\x00\x01\xff", r"\n"] {
        let bytes = split(&format!("\"{value}\"")).concat();
        assert_eq!(speak(&program, &server, &format!("put k < \"{value}\"")).stdout, b"OK\n");
        let got = speak(&program, &server, "get k --print-value-only --hex").stdout;
        let expected: String = bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        assert_eq!(String::from_utf8(got).unwrap().trim_end(), expected);
    }
    let mut talk = Talk::new(&program, &server);
    let lines = [
        "put k 1",
        "A> watch -i",
        r#"A< "\xff\xfew\x00a\x00t\x00c\x00h\x00 \x00k\x00 \x00-\x00-\x00r\x00e\x00v\x00=\x006\x00\r\x00\n\x00""#,
        "A? 3",
        "A!TERM",
        "A.",
    ];
    let said: Vec<_> = lines.iter().filter_map(|line| talk.step(line)).collect();
    let (_, watched) = said.last().expect("the watch has ended");
    assert_eq!(String::from_utf8_lossy(&watched.stdout), "PUT\nk\n1\n", "{watched}");
}

proptest! {
    #![proptest_config(soak::property(200, 37))]

    /// Lines are read as they were written, in every encoding, and with or without a final newline.
    #[test]
    fn lines_are_the_same_in_every_encoding(lines in vec("[^\r\n\u{feff}\u{fffd}\0]{0,12}", 1..6), is_ended: bool) {
        let text = lines.join("\n") + if is_ended { "\n" } else { "" };
        let mut expected: Vec<Line> =
            lines.iter().map(|line| Line { text: line.clone().into_bytes(), is_ended: true }).collect();
        if !is_ended {
            let last = expected.pop().unwrap();
            expected.extend((!last.text.is_empty()).then_some(Line { is_ended: false, ..last }));
        }
        for (form, bytes) in forms(&text) {
            let mut read = Lines::new(&bytes[..]);
            let found: Vec<Line> = std::iter::from_fn(|| read.next_line().expect("a line")).collect();
            prop_assert_eq!(&found, &expected, "{}", form);
        }
    }

    /// Arbitrary keys and values can be written as text and read back.
    #[test]
    fn any_transaction_can_be_written_as_text(
        key in vec(any::<u8>(), 1..12),
        value in vec(any::<u8>(), 0..12),
        version in any::<i64>(),
        result in 0..4,
    ) {
        let quoted = |bytes: &[u8]| bytes.iter().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
        let (k, v) = (quoted(&key), quoted(&value));
        let operator = ["=", ">", "<", "!="][result as usize];
        let text = format!("ver(\"{k}\") {operator} \"{version}\"\n\nput -- \"{k}\" \"{v}\"\n\nput -- \"{k}\" \"{v}\"");
        let compare = Compare {
            result: CompareResult::try_from(result).unwrap().into(),
            target: CompareTarget::Version.into(),
            key: key.clone().into(),
            range_end: Default::default(),
            target_union: Some(TargetUnion::Version(version)),
        };
        let put = PutRequest { key: key.into(), value: value.into(), ..Default::default() };
        let ops = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
        let expected = TxnRequest { compare: vec![compare], success: ops.clone(), failure: ops };
        for (form, bytes) in forms(&text) {
            let found = read(&bytes);
            prop_assert_eq!(found.as_ref(), Ok(&expected), "{}", form);
        }
    }

    /// Arbitrary input is accepted or refused, without a panic.
    #[test]
    fn any_input_is_accepted_or_refused(bytes in vec(any::<u8>(), 0..80), lines in "([a-z\"'(\\\\ \n]|put |mod\\()*") {
        for text in [&bytes[..], lines.as_bytes()] {
            if let Err(failure) = txn::read(text, true, |_| ()) {
                // As in etcdctl, a request with the wrong number of arguments has the code 128.
                prop_assert!([3, 128].contains(&failure.code) && failure.message.is_some());
            }
        }
    }
}
