//! HTTP/2 frames (RFC 9113), for tests that build them by hand.

use std::collections::BTreeMap;
use std::io::{BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

pub const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub const DATA: u8 = 0;
pub const HEADERS: u8 = 1;
pub const RST_STREAM: u8 = 3;
pub const SETTINGS: u8 = 4;
pub const PING: u8 = 6;
pub const GOAWAY: u8 = 7;
pub const WINDOW_UPDATE: u8 = 8;
pub const CONTINUATION: u8 = 9;

pub const ACK: u8 = 0x1;
pub const END_STREAM: u8 = 0x1;
pub const END_HEADERS: u8 = 0x4;

pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut frame = (payload.len() as u32).to_be_bytes()[1..].to_vec();
    frame.extend([kind, flags]);
    frame.extend(stream.to_be_bytes());
    frame.extend(payload);
    frame
}

/// Setting identifiers (RFC 9113, section 6.5.2).
pub const MAX_CONCURRENT_STREAMS: u16 = 3;
pub const INITIAL_WINDOW_SIZE: u16 = 4;

/// Error codes (RFC 9113, section 7).
pub const REFUSED_STREAM: u32 = 7;
pub const CANCEL: u32 = 8;

/// Encodes the header block of a request, without compression.
pub fn head(method: &str, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let first = [(":method", method), (":scheme", "http"), (":path", path), (":authority", "localhost")];
    let mut block = Vec::new();
    for (name, value) in first.iter().chain(more) {
        block.extend([0, name.len() as u8]);
        block.extend(name.as_bytes());
        // The length of the value is an integer with a 7-bit prefix, continued in groups of 7 bits (RFC 7541,
        // section 5.1).
        match value.len().checked_sub(127) {
            None => block.push(value.len() as u8),
            Some(mut rest) => {
                block.push(127);
                while rest > 127 {
                    block.push(rest as u8 | 128);
                    rest >>= 7;
                }
                block.push(rest as u8);
            }
        }
        block.extend(value.as_bytes());
    }
    block
}

/// The header block of a gRPC call.
pub fn grpc_head(path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    head("POST", path, &[&[("content-type", "application/grpc"), ("te", "trailers")][..], more].concat())
}

/// The frames of a gRPC call with one message.
pub fn grpc_call(stream: u32, block: &[u8], message: &[u8]) -> Vec<u8> {
    [frame(HEADERS, END_HEADERS, stream, block), frame(DATA, END_STREAM, stream, &framed(0, message))].concat()
}

/// Returns a message as a gRPC frame. `flag` is 1 if the message is compressed.
pub fn framed(flag: u8, message: &[u8]) -> Vec<u8> {
    [&[flag][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

/// An HTTP/2 client that sends the frames that a test has built, and records the frames that it receives.
pub struct Frames {
    stream: TcpStream,
    state: Arc<(Mutex<State>, Condvar)>,
}

/// What the client has received from the server, and how much data the client may send.
#[derive(Default)]
pub struct State {
    pub settings: BTreeMap<u16, u32>,
    /// By stream: the bytes that the server has granted with WINDOW_UPDATE, minus the bytes that the client has
    /// sent. The client may send this number of bytes plus the initial window. Stream 0 is the connection.
    windows: BTreeMap<u32, i64>,
    /// The stream and the error code of each RST_STREAM frame.
    pub resets: Vec<(u32, u32)>,
    pub data: BTreeMap<u32, Vec<u8>>,
    /// The header blocks of each stream, joined. Only `content-type` and the status 0 of gRPC are compressed.
    pub heads: BTreeMap<u32, Vec<u8>>,
    /// The payloads of the server's own pings.
    pub pings: Vec<Vec<u8>>,
    /// The number of the client's pings that were answered.
    pub pongs: usize,
    pub goaway: Option<Vec<u8>>,
    pub is_closed: bool,
}

impl State {
    /// The number of streams whose headers have this text. Spaces in `grpc-message` may be percent-encoded.
    pub fn count_heads(&self, text: &str) -> usize {
        self.heads.values().filter(|head| String::from_utf8_lossy(head).replace("%20", " ").contains(text)).count()
    }
}

impl Frames {
    /// `window` is the initial flow-control window of each stream: the number of bytes that the server may send on
    /// the stream. The window grows only if the test sends a WINDOW_UPDATE frame.
    pub fn connect(url: &str, window: u32) -> Frames {
        let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the server accepts");
        stream.set_nodelay(true).expect("a socket");
        let setting = [&INITIAL_WINDOW_SIZE.to_be_bytes()[..], &window.to_be_bytes()].concat();
        let more = (1u32 << 30).to_be_bytes();
        let hello = [PREFACE, &frame(SETTINGS, 0, 0, &setting), &frame(WINDOW_UPDATE, 0, 0, &more)].concat();
        stream.write_all(&hello).expect("a preface");
        let state = Arc::new((Mutex::new(State::default()), Condvar::new()));
        let reads = (stream.try_clone().expect("a socket"), state.clone());
        std::thread::spawn(move || read(reads.0, &reads.1));
        let mut frames = Frames { stream, state };
        assert!(frames.wait(|state| !state.settings.is_empty()), "no settings came");
        frames.send(&frame(SETTINGS, ACK, 0, &[]));
        frames
    }

    /// Sends frames. Errors are ignored, because the server may have closed the connection.
    pub fn send(&mut self, frames: &[u8]) {
        let _ = self.stream.write_all(frames);
    }

    /// Waits until the condition holds. Returns false if no frame arrives for a minute, or if the connection ends.
    pub fn wait(&self, mut is_true: impl FnMut(&State) -> bool) -> bool {
        let (state, changed) = &*self.state;
        let mut state = state.lock();
        while !is_true(&state) {
            if state.is_closed || changed.wait_for(&mut state, super::wait::PATIENCE).timed_out() {
                return false;
            }
        }
        true
    }

    pub fn inspect<T>(&self, read: impl FnOnce(&State) -> T) -> T {
        read(&self.state.0.lock())
    }

    /// Sends each payload in a DATA frame of its own, as fast as the server's flow-control windows allow. Returns
    /// the number of payloads that were sent. Some are not sent if the server closes the connection, or stops
    /// enlarging the windows.
    pub fn send_data(&mut self, stream: u32, payloads: impl Iterator<Item = Vec<u8>>) -> usize {
        let (mut pending, mut sent) = (Vec::new(), 0);
        for payload in payloads {
            let length = payload.len() as i64;
            let fits_window = |state: &State| {
                let initial = i64::from(*state.settings.get(&INITIAL_WINDOW_SIZE).unwrap_or(&65_535));
                let window = |of, initial| state.windows.get(&of).copied().unwrap_or(0) + initial;
                window(stream, initial) >= length && window(0, 65_535) >= length
            };
            if !self.inspect(fits_window) {
                self.send(&std::mem::take(&mut pending));
                if !self.wait(fits_window) {
                    return sent;
                }
            }
            let mut state = self.state.0.lock();
            *state.windows.entry(stream).or_default() -= length;
            *state.windows.entry(0).or_default() -= length;
            drop(state);
            pending.extend(frame(DATA, 0, stream, &payload));
            sent += 1;
        }
        self.send(&pending);
        sent
    }
}

impl Drop for Frames {
    fn drop(&mut self) {
        let _ = self.stream.shutdown(std::net::Shutdown::Both);
    }
}

fn read(stream: TcpStream, (state, changed): &(Mutex<State>, Condvar)) {
    let mut stream = BufReader::new(stream);
    let mut next = || {
        let mut head = [0; 9];
        stream.read_exact(&mut head).ok()?;
        let mut payload = vec![0; u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize];
        stream.read_exact(&mut payload).ok()?;
        Some((head[3], head[4], u32::from_be_bytes([head[5], head[6], head[7], head[8]]), payload))
    };
    let number = |bytes: &[u8]| bytes.iter().fold(0u32, |sum, byte| sum << 8 | u32::from(*byte));
    while let Some((kind, flags, stream, payload)) = next() {
        let mut state = state.lock();
        match kind {
            SETTINGS if flags & ACK == 0 => {
                let settings = payload.chunks_exact(6).map(|one| (number(&one[..2]) as u16, number(&one[2..])));
                state.settings.extend(settings);
            }
            WINDOW_UPDATE => *state.windows.entry(stream).or_default() += i64::from(number(&payload)),
            RST_STREAM => state.resets.push((stream, number(&payload))),
            DATA => state.data.entry(stream).or_default().extend(payload),
            HEADERS => state.heads.entry(stream).or_default().extend(payload),
            PING if flags & ACK == 0 => state.pings.push(payload),
            PING => state.pongs += 1,
            GOAWAY => state.goaway = Some(payload),
            _ => {}
        }
        changed.notify_all();
    }
    state.lock().is_closed = true;
    changed.notify_all();
}
