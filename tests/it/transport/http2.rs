//! The HTTP/2 connection of the client port (`src/http2/`): its headers, and what it answers whatever the chunks in
//! which a client's bytes arrive.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use axum::Router;
use bytes::{Bytes, BytesMut};
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use http_body_util::{BodyExt, Full};
use lockstep_http2::hpack::{Decoder, Encoder, Field, Malformed, Name};
use lockstep_http2::{Answer, Answering, Connection, Head, Options, Received, Service};
use lockstep_server::connection::listen::{self, Listener, ServeOptions, SocketOptions};
use lockstep_server::pool::workers::Workers;
use proptest::prelude::*;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::watch;

use crate::util::http2::{self, *};
use crate::util::soak;
use crate::util::wait::PATIENCE;

/// Builds a frame. A SETTINGS frame belongs to the connection, and any other frame to stream 1.
fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
    http2::frame(kind, flags, u32::from(kind != SETTINGS), payload)
}

/// The fields of a block, as text.
fn decoded(decoder: &mut Decoder, block: &[u8]) -> Result<Vec<(String, String)>, Malformed> {
    let mut fields = Vec::new();
    decoder.decode(block, |Field { name, value, .. }| {
        let name = match name {
            Name::Method => ":method".to_owned(),
            Name::Scheme => ":scheme".to_owned(),
            Name::Path => ":path".to_owned(),
            Name::Authority => ":authority".to_owned(),
            Name::Header(name) => name.to_string(),
            Name::Invalid(length) => format!("{length} bytes"),
        };
        let value = value.as_ref().map_or(&b"invalid"[..], HeaderValue::as_bytes);
        fields.push((name, String::from_utf8_lossy(value).into_owned()));
    })?;
    Ok(fields)
}

fn bytes(hex: &str) -> Vec<u8> {
    let digits: Vec<u8> = hex.chars().filter_map(|c| c.to_digit(16)).map(|digit| digit as u8).collect();
    digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect()
}

/// The examples of RFC 7541, appendix C.4: three requests on one connection, in Huffman code.
#[test]
fn requests_are_decoded_as_in_the_rfc() {
    let mut decoder = Decoder::default();
    let first = [(":method", "GET"), (":scheme", "http"), (":path", "/"), (":authority", "www.example.com")];
    let second = [&first[..], &[("cache-control", "no-cache")]].concat();
    let third = [
        (":method", "GET"),
        (":scheme", "https"),
        (":path", "/index.html"),
        (":authority", "www.example.com"),
        ("custom-key", "custom-value"),
    ];
    for (block, fields) in [
        ("828684418cf1e3c2e5f23a6ba0ab90f4ff", &first[..]),
        ("828684be5886a8eb10649cbf", &second),
        ("828785bf408825a849e95ba97d7f8925a849e95bb8e8b4bf", &third),
    ] {
        let fields: Vec<_> = fields.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
        assert_eq!(decoded(&mut decoder, &bytes(block)), Ok(fields));
    }
}

#[test]
fn malformed_blocks_are_refused() {
    for (what, block) in [
        ("an index of 0", "80"),
        ("an index without a field", "be"),
        ("an endless index", "ffffffffffffffff"),
        ("half a string", "4103"),
        ("a code that ends strings", "4184ffffffff"),
        ("padding of eight bits", "4182f8ff"),
        ("padding of zeros", "418100"),
        ("a table that is too large", "3fe21f"),
        ("a new size after a field", "8220"),
    ] {
        assert_eq!(decoded(&mut Decoder::default(), &bytes(block)), Err(Malformed), "{what}");
    }
}

/// The headers of answers become short once the client's table has them, and stay right if it has no table.
#[test]
fn answers_are_encoded_for_every_table() {
    for table_bytes in [4096, 1024, 128, 0] {
        let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
        encoder.resize(table_bytes);
        for nth in 0..3 {
            let (mut head, mut end) = (BytesMut::new(), BytesMut::new());
            encoder.grpc_response(&mut head);
            encoder.grpc_ok(&mut end);
            let field = |(name, value): (&str, &str)| (name.to_owned(), value.to_owned());
            let expected = [("7 bytes", "200"), ("content-type", "application/grpc")].map(field);
            assert_eq!(decoded(&mut decoder, &head), Ok(expected.into()));
            assert_eq!(decoded(&mut decoder, &end), Ok([("grpc-status", "0")].map(field).into()));
            assert!(nth == 0 || table_bytes == 0 || head.len() + end.len() == 3, "{head:?} {end:?}");
        }
    }
}

/// After any reduction, the next block begins with the smallest size since the last block (RFC 7541, section 4.2).
#[test]
fn a_smaller_table_is_confirmed_once() {
    for (sizes, update) in [
        (&[4096][..], ""),
        (&[65_536], ""),
        (&[4095], "3fe01f"),
        (&[1024], "3fe107"),
        (&[128], "3f61"),
        (&[127], "20"),
        (&[0], "20"),
        (&[2048, 128, 4096], "3f61"),
    ] {
        let mut encoder = Encoder::default();
        sizes.iter().for_each(|size| encoder.resize(*size));
        for expected in [format!("{update}88"), "88".to_owned()] {
            let mut block = BytesMut::new();
            encoder.response(StatusCode::OK, &HeaderMap::new(), &mut block);
            assert_eq!(block, bytes(&expected), "{sizes:?}");
        }
    }
}

proptest! {
    #![proptest_config(soak::property(256, 1))]

    #[test]
    fn timeouts_are_digits_and_a_unit(text in "[0-9]{0,10}[HMSmun]|[-+ 0-9HMSsmun.]{0,10}") {
        const S: u128 = 1_000_000_000;
        let units = [("H", 3_600 * S), ("M", 60 * S), ("S", S), ("m", 1_000_000), ("u", 1_000), ("n", 1)];
        let expected = units.iter().find_map(|(unit, ns)| {
            let digits = text.strip_suffix(unit).filter(|digits| digits.len() <= 8 && !digits.starts_with('+'))?;
            Some(digits.parse::<u128>().ok()? * ns)
        });
        let mut headers = HeaderMap::new();
        headers.insert("grpc-timeout", HeaderValue::from_str(&text).unwrap());
        let found = lockstep_http2::grpc_timeout(&headers).ok().flatten();
        prop_assert_eq!(found.map(|limit| limit.as_nanos()), expected);
    }

    #[test]
    fn responses_are_encoded(
        status in 200u16..600,
        fields in prop::collection::vec(("[a-z][a-z0-9-]{0,20}", "[ -~]{0,300}"), 0..10),
        table_bytes in 0u32..300,
    ) {
        let mut headers = HeaderMap::new();
        for (name, value) in &fields {
            headers.append(HeaderName::from_bytes(name.as_bytes()).unwrap(), HeaderValue::from_str(value).unwrap());
        }
        let (mut encoder, mut decoder) = (Encoder::default(), Decoder::default());
        for resized in [4096, table_bytes, 4096] {
            encoder.resize(resized);
            let mut block = BytesMut::new();
            encoder.response(StatusCode::from_u16(status).unwrap(), &headers, &mut block);
            let found = decoded(&mut decoder, &block).unwrap();
            prop_assert_eq!(&found[0].1, &status.to_string());
            let sent = headers.iter().map(|(name, value)| (name.to_string(), value.to_str().unwrap().to_owned()));
            prop_assert_eq!(&found[1..], &sent.collect::<Vec<_>>()[..]);
        }
    }
}

/// Answers a call with its own message, and other requests with their body.
struct Mirror;

impl Service for Mirror {
    type Call = ();
    type Body = Full<Bytes>;

    fn call(&self, head: &Arc<Head>) -> Option<()> {
        (head.path.path() == "/call").then_some(())
    }

    fn answer(&self, (): &(), message: Bytes) -> Answering<Answer<Full<Bytes>>> {
        let answer = framed(0, &message);
        Box::pin(async { Answer::Message(answer.into()) })
    }

    fn respond(&self, request: Request<Received>) -> Answering<Response<Full<Bytes>>> {
        Box::pin(async {
            let body = request.into_body().collect().await.map(|body| body.to_bytes()).unwrap_or_default();
            Response::new(Full::new(body))
        })
    }
}

const OPTIONS: Options = Options {
    max_streams: 100,
    ping_after: Duration::from_secs(60),
    ping_timeout: Duration::from_secs(60),
    min_time_between_pings: Duration::ZERO,
};

/// A socket in memory: each read returns one chunk.
struct Pipe<'a> {
    chunks: std::slice::Iter<'a, &'a [u8]>,
    written: Vec<u8>,
}

impl AsyncRead for &mut Pipe<'_> {
    fn poll_read(self: Pin<&mut Self>, _: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let Some(chunk) = self.get_mut().chunks.next() else { return Poll::Pending };
        into.put_slice(chunk);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for &mut Pipe<'_> {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, data: &[u8]) -> Poll<io::Result<usize>> {
        self.get_mut().written.extend(data);
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}

/// Sends these chunks, and returns what the server has sent. [`Mirror`] answers at once, so a few more turns than
/// chunks are enough.
fn answers(chunks: &[&[u8]]) -> Vec<u8> {
    answers_after(|_| (), chunks)
}

fn answers_after(prepare: impl FnOnce(&mut Connection<&mut Pipe<'_>, Mirror>), chunks: &[&[u8]]) -> Vec<u8> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let _inside = runtime.enter();
    let mut pipe = Pipe { chunks: chunks.iter(), written: Vec::new() };
    let mut connection = Connection::new(&mut pipe, &[], OPTIONS, Mirror);
    prepare(&mut connection);
    for _ in 0..chunks.len() + 10 {
        if Pin::new(&mut connection).poll(&mut Context::from_waker(Waker::noop())).is_ready() {
            break;
        }
    }
    drop(connection);
    pipe.written
}

/// What a test sends: a call, a call whose message comes in two parts, and a request with a body.
fn session(message: &[u8]) -> Vec<u8> {
    let message = framed(0, message);
    let (first, second) = message.split_at(message.len() / 2);
    let call = head("POST", "/call", &[("content-type", "application/grpc")]);
    let page = head("POST", "/page", &[("content-length", &message.len().to_string())]);
    let on = http2::frame;
    [
        frame(SETTINGS, 0, &[]),
        on(HEADERS, END_HEADERS, 1, &call),
        on(DATA, END_STREAM, 1, &message),
        on(HEADERS, END_HEADERS, 3, &call),
        on(DATA, 0, 3, first),
        on(DATA, END_STREAM, 3, second),
        on(HEADERS, 0, 5, &page[..9]),
        on(CONTINUATION, END_HEADERS, 5, &page[9..]),
        on(DATA, 0, 5, &message),
        on(DATA, END_STREAM, 5, &[]),
    ]
    .concat()
}

/// The head and the payload of each frame.
fn frames(mut answers: &[u8]) -> impl Iterator<Item = (&[u8; 9], &[u8])> {
    std::iter::from_fn(move || {
        let (head, rest) = answers.split_first_chunk::<9>()?;
        let (payload, rest) = rest.split_at(usize::from(head[1]) << 8 | usize::from(head[2]));
        answers = rest;
        Some((head, payload))
    })
}

/// An answer waits for its window. Of two sizes in one frame, only the last one counts.
#[test]
fn a_larger_window_is_used_only_after_its_acknowledgement() {
    let window = |bytes: u8| [0, 4, 0, 0, 0, bytes];
    let call = [
        frame(SETTINGS, 0, &window(0)),
        frame(HEADERS, END_HEADERS, &head("POST", "/call", &[("content-type", "application/grpc")])),
        frame(DATA, END_STREAM, b"\0\0\0\0\x01m"),
    ];
    let sent = answers(&[&call.concat(), &frame(SETTINGS, 0, &[window(100), window(2)].concat())]);
    let from_the_answer = frames(&sent).skip_while(|(head, _)| head[3] != HEADERS).skip(1);
    let lengths: Vec<_> = from_the_answer.map(|(head, payload)| (head[3], payload.len())).collect();
    assert_eq!(lengths, [(SETTINGS, 0), (DATA, 2)]);
}

/// Eight long answers and then a short one wait for the window of the connection.
#[test]
fn a_short_answer_waits_for_one_long_answer_at_most() {
    let mut chunks = vec![frame(SETTINGS, 0, &[0, 4, 0, 16, 0, 0])];
    for stream in (1..=17).step_by(2) {
        chunks.push(http2::frame(HEADERS, END_HEADERS, stream, &head("POST", "/page", &[])));
        chunks.extend(vec![http2::frame(DATA, 0, stream, &[0; 16_000]); if stream < 17 { 5 } else { 0 }]);
        chunks.push(http2::frame(DATA, END_STREAM, stream, b"end"));
    }
    chunks.extend(vec![http2::frame(WINDOW_UPDATE, 0, 0, &100_u32.to_be_bytes()); 2]);
    let sent = answers(&Vec::from_iter(chunks.iter().map(Vec::as_slice)));
    assert_eq!(data(&sent).pop(), Some((17, b"end".to_vec())));
}

/// A request crosses the last GOAWAY. Its frames are dropped, and the earlier request is answered (RFC 9113, 6.8).
#[test]
fn frames_of_a_request_after_the_last_goaway_are_ignored() {
    let (on, call) = (http2::frame, head("POST", "/call", &[]));
    let message = b"\0\0\0\0\x01m";
    for late in [
        on(DATA, END_STREAM, 3, message),
        on(RST_STREAM, 0, 3, &CANCEL.to_be_bytes()),
        on(WINDOW_UPDATE, 0, 3, &[0, 0, 0, 1]),
        on(HEADERS, END_HEADERS | END_STREAM, 3, &[]),
    ] {
        let before = [frame(SETTINGS, 0, &[]), on(HEADERS, END_HEADERS, 1, &call), on(PING, ACK, 0, b"leaving.")];
        let after = [on(HEADERS, END_HEADERS, 3, &call), late.clone(), on(DATA, END_STREAM, 1, message)];
        let sent = answers_after(|connection| connection.shut_down(), &[&before.concat(), &after.concat()]);
        assert_eq!(data(&sent), [(1, message.to_vec())], "{late:?}");
        assert_eq!(last_goaway(&sent), Some(&[0, 0, 0, 1, 0, 0, 0, 0][..]), "{late:?}");
        assert!(frames(&sent).all(|(head, _)| head[8] != 3), "{late:?}");
    }
}

fn last_goaway(answers: &[u8]) -> Option<&[u8]> {
    frames(answers).filter(|(head, _)| head[3] == GOAWAY).last().map(|(_, payload)| payload)
}

/// Only requests that were reset before they were processed count, and each answer forgives one.
#[test]
fn resets_of_unprocessed_requests_are_limited() {
    /// The chunks in which a request arrives, by its stream. It may use the next stream, too.
    type Chunks = fn(u32) -> Vec<Vec<u8>>;
    let on = http2::frame;
    fn open(stream: u32, path: &str) -> Vec<u8> {
        http2::frame(HEADERS, END_HEADERS, stream, &head("POST", path, &[]))
    }
    fn cancel(stream: u32) -> Vec<u8> {
        http2::frame(RST_STREAM, 0, stream, &CANCEL.to_be_bytes())
    }
    let cases: [(&str, u32, bool, Chunks); 6] = [
        ("as many as allowed", 10_000, false, |n| vec![[open(n, "/page"), cancel(n)].concat()]),
        ("one more", 10_001, true, |n| vec![[open(n, "/page"), cancel(n)].concat()]),
        ("calls without a message", 10_001, true, |n| vec![open(n, "/call"), cancel(n)]),
        ("faults that make the server reset", 10_001, true, |n| {
            vec![[open(n, "/page"), http2::frame(WINDOW_UPDATE, 0, n, &[0; 4])].concat()]
        }),
        ("processed requests", 10_001, false, |n| vec![open(n, "/page"), cancel(n)]),
        ("between answers", 10_001, false, |n| {
            vec![[open(n, "/page"), cancel(n), grpc_call(n + 2, &head("POST", "/call", &[]), b"")].concat()]
        }),
    ];
    for (what, count, is_too_many, chunks) in cases {
        let all = (0..count).flat_map(|nth| chunks(4 * nth + 1));
        let all: Vec<Vec<u8>> = std::iter::once(on(SETTINGS, 0, 0, &[])).chain(all).collect();
        let sent = answers(&all.iter().map(Vec::as_slice).collect::<Vec<_>>());
        let expected = is_too_many.then_some(&b"\0\0\0\x0btoo_many_resets"[..]);
        assert_eq!(last_goaway(&sent).map(|payload| &payload[4..]), expected, "{what}");
    }
}

/// The payloads of the DATA frames, by stream.
fn data(answers: &[u8]) -> Vec<(u8, Vec<u8>)> {
    let mut found: Vec<(u8, Vec<u8>)> = Vec::new();
    for (head, payload) in frames(answers) {
        if head[3] == DATA {
            match found.iter_mut().find(|(stream, _)| *stream == head[8]) {
                Some((_, data)) => data.extend(payload),
                None => found.push((head[8], payload.to_vec())),
            }
        }
    }
    found.sort();
    found
}

proptest! {
    #![proptest_config(soak::property(256, 1))]

    #[test]
    fn chunks_do_not_matter(
        message in prop::collection::vec(any::<u8>(), 0..2_000),
        cuts in prop::collection::vec(1usize..900, 1..40),
    ) {
        let sent = session(&message);
        let (mut rest, mut chunks, mut cuts) = (&sent[..], Vec::new(), cuts.iter().cycle());
        while !rest.is_empty() {
            let (chunk, after) = rest.split_at(rest.len().min(*cuts.next().unwrap()));
            chunks.push(chunk);
            rest = after;
        }
        let message = framed(0, &message);
        let expected = [1, 3, 5].map(|stream| (stream, message.clone()));
        prop_assert_eq!(data(&answers(&chunks)), expected);
    }

    /// Whatever a client sends, the connection answers or ends.
    #[test]
    fn damaged_bytes_end_no_server(
        noise in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..8),
        random in prop::collection::vec(any::<u8>(), 0..200),
    ) {
        let mut sent = [session(b"message"), random].concat();
        for (at, byte) in noise {
            let at = at.index(sent.len());
            sent[at] = byte;
        }
        answers(&[&sent]);
    }
}

/// Encodes an integer as in RFC 7541, section 5.1. The integer begins in the lowest `bits` bits of the byte `first`.
fn integer(first: u8, bits: u8, mut value: usize) -> Vec<u8> {
    let most = (1 << bits) - 1;
    if value < most {
        return vec![first | value as u8];
    }
    let mut out = vec![first | most as u8];
    value -= most;
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
    out
}

fn string(huffman: bool, bytes: &[u8]) -> Vec<u8> {
    [integer(u8::from(huffman) << 7, 7, bytes.len()), bytes.to_vec()].concat()
}

/// Encodes a literal field whose name is an index into a header table.
fn literal(first: u8, bits: u8, index: usize, value: &[u8]) -> Vec<u8> {
    [integer(first, bits, index), string(false, value)].concat()
}

/// Sends two requests on one connection, as a Go client does. The first one has an authority that is no host.
/// The second one refers to the same fields by their indices in the dynamic table.
#[test]
fn a_server_accepts_every_authority() {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let _inside = runtime.enter();
    let url = lockstep_host::net::url::Url::parse("http://127.0.0.1:0").unwrap();
    let listener = Listener::bind(&url, SocketOptions::default()).unwrap();
    let address = listener.address().to_string();
    let options = ServeOptions {
        certificates_name_users: false,
        max_connections: 100,
        max_concurrent_streams: u32::MAX,
        keepalive_interval: Duration::from_secs(7_200),
        ping_min_time: Duration::from_secs(5),
        keepalive_timeout: Duration::from_secs(20),
        drain: Duration::from_millis(100),
    };
    let app = Router::new().route("/here", axum::routing::get(|| async { "found" }));
    let (_stop, stopped) = watch::channel(false);
    runtime.spawn(listen::serve(vec![listener], app, options, Workers::start(1).unwrap(), stopped));

    let authorities: &[&[u8]] = &[
        b"http://127.0.0.1:2379",
        b"#initially=[http://127.0.0.1:2379;http://[::1]:2379]",
        b"%2Ftmp%2Fclient.sock",
        b"\xff not even text",
    ];
    for authority in authorities {
        let mut stream = TcpStream::connect(&address).unwrap();
        stream.set_read_timeout(Some(PATIENCE)).unwrap();
        let head = [
            vec![0x82, 0x86],
            literal(0x40, 6, 4, b"/here"),
            [vec![0x41], string(false, authority)].concat(),
            literal(0x40, 6, 58, b"etcdctl"),
        ];
        // The second request sends only indices. Path, authority and user agent are in the dynamic table.
        let again = [2, 6, 64, 63, 62].map(|index| index | 0x80);
        let mut sent = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
        sent.extend(frame(SETTINGS, 0, &[]));
        sent.extend(frame(HEADERS, END_HEADERS | END_STREAM, &head.concat()));
        let mut second = frame(HEADERS, END_HEADERS | END_STREAM, &again);
        second[8] = 3;
        sent.extend(second);
        // The chunks are so short that the longer authorities are split.
        for chunk in sent.chunks(70) {
            stream.write_all(chunk).unwrap();
            std::thread::sleep(Duration::from_millis(5));
        }
        let mut bodies = 0;
        while bodies < 2 {
            let mut head = [0; 9];
            stream.read_exact(&mut head).unwrap_or_else(|e| panic!("{}: {e}", authority.escape_ascii()));
            let mut payload = vec![0; usize::from(head[1]) << 8 | usize::from(head[2])];
            stream.read_exact(&mut payload).unwrap();
            match head[3] {
                DATA => bodies += usize::from(payload == b"found"),
                HEADERS => assert_eq!(payload[0], 0x88, "{}: status 200", authority.escape_ascii()),
                // 3 is RST_STREAM, and 7 is GOAWAY.
                3 | 7 => panic!("{}: refused with {payload:?}", authority.escape_ascii()),
                _ => {}
            }
        }
    }
}
