//! Templates of objects, and the random choices from which a shape makes one.
//!
//! A text that differs between the objects of a template is first a random stand-in. When the object is encoded, each
//! occurrence of the stand-in is looked up. So a host's address is the same in all fields of a pod, as in a real one.

use crate::load::step;
use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::{Value, json};
use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::sync::LazyLock;

pub const HEX: &[u8] = b"0123456789abcdef";
pub const DIGITS: &[u8] = b"0123456789";
/// Those of Kubernetes' generated names.
pub const CONSONANTS: &[u8] = b"bcdfghjklmnpqrstvwxz2456789";
pub const BASE64: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/";
pub const UID: &str = "########-####-4###-####-############";
pub static ANY_BYTE: LazyLock<Vec<u8>> = LazyLock::new(|| (0..=255).collect());

#[rustfmt::skip]
const WORDS: [&str; 31] = [
    "payments", "billing", "search", "catalog", "ingest", "ledger", "identity", "gateway", "media", "report", "audit",
    "orders", "notify", "pricing", "stock", "routing", "export", "risk", "fraud", "session", "profile", "loyalty",
    "tracking", "vision", "batch", "stream", "index", "quota", "mail", "chat", "feed",
];
/// The words of descriptions, with the letter frequencies of English.
static VOCABULARY: LazyLock<Vec<String>> = LazyLock::new(|| {
    let draft = ObjectDraft::new(0, 0);
    draft.several(900..901, || draft.text(&"#".repeat(draft.among(2..10)), b"eeeettaaooiinnsshrdlcumwfgyp"))
});

/// The random choices for one template.
pub struct ObjectDraft {
    /// The same for all templates of a resource.
    pub seed: u64,
    /// The index of the template.
    pub number: usize,
    random: Cell<u64>,
    /// Each stand-in, with its runs relative to its start.
    variables: RefCell<Vec<(String, Vec<Run>)>>,
}

/// What some objects have in common.
pub struct ObjectTemplate {
    /// The part of the key between the resource's prefix and the object's number.
    pub key: String,
    text: Vec<u8>,
    runs: Vec<Run>,
}

/// How often a text is drawn anew.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Redraw {
    PerObject,
    PerVersion,
}

/// Bytes of a template that are drawn anew. Runs with the same `seed` get the same bytes.
#[derive(Clone, Copy)]
struct Run {
    at: usize,
    length: usize,
    alphabet: &'static [u8],
    seed: u64,
    redraw: Redraw,
}

impl ObjectDraft {
    pub fn new(seed: u64, number: usize) -> ObjectDraft {
        let random = Cell::new(step(&Cell::new(seed)).wrapping_add(number as u64));
        ObjectDraft { seed, number, random, variables: RefCell::default() }
    }

    pub fn among(&self, range: Range<usize>) -> usize {
        range.start + step(&self.random) as usize % range.len()
    }

    pub fn chance(&self, percent: usize) -> bool {
        self.among(0..100) < percent
    }

    pub fn one_of<T: Clone>(&self, choices: &[T]) -> T {
        choices[self.among(0..choices.len())].clone()
    }

    pub fn several<T>(&self, count: Range<usize>, draw: impl FnMut() -> T) -> Vec<T> {
        std::iter::repeat_with(draw).take(self.among(count)).collect()
    }

    pub fn word(&self) -> &'static str {
        self.one_of(&WORDS)
    }

    /// The name of an application.
    pub fn name(&self) -> String {
        format!("{}-{}", self.word(), self.word())
    }

    /// No other template has this namespace.
    pub fn namespace(&self) -> String {
        format!("{}-{}-{}", self.word(), self.one_of(&["prod", "staging"]), self.number)
    }

    /// A sentence whose words follow Zipf's law.
    pub fn prose(&self, words: Range<usize>) -> String {
        let rank = || (VOCABULARY.len() as f64).powf(self.among(0..1 << 20) as f64 / f64::from(1 << 20)) as usize;
        self.several(words, || VOCABULARY[rank() - 1].as_str()).join(" ") + "."
    }

    /// Replaces each `#` by a letter of an ASCII alphabet.
    pub fn text(&self, pattern: &str, alphabet: &[u8]) -> String {
        pattern.chars().map(|mark| if mark == '#' { self.one_of(alphabet) as char } else { mark }).collect()
    }

    /// Like [`ObjectDraft::text`], but drawn anew for each object or version, and from any alphabet.
    pub fn variable(&self, pattern: &str, alphabet: &'static [u8], redraw: Redraw) -> String {
        let (stand_in, mut runs, mut at) = (self.text(pattern, BASE64), Vec::new(), 0);
        for part in pattern.as_bytes().chunk_by(|a, b| a == b) {
            if part[0] == b'#' {
                runs.push(Run { at, length: part.len(), alphabet, seed: step(&self.random), redraw });
            }
            at += part.len();
        }
        self.variables.borrow_mut().push((stand_in.clone(), runs));
        stand_in
    }

    pub fn uid(&self) -> String {
        self.variable(UID, HEX, Redraw::PerObject)
    }

    /// A `Time` in protobuf: seconds as a varint whose last bytes are those of this month, and no nanoseconds.
    pub fn time(&self, redraw: Redraw) -> String {
        self.variable("\x08###\x4a\x06\x10\0", &ANY_BYTE[128..], redraw)
    }

    /// A `Time` in JSON.
    pub fn date(&self, redraw: Redraw) -> String {
        self.variable("2026-03-1#T1#:2#:3#Z", DIGITS, redraw)
    }

    /// `text` is the encoded object.
    pub fn finish(self, key: String, text: Vec<u8>) -> ObjectTemplate {
        let mut runs = Vec::new();
        for (stand_in, of_stand_in) in self.variables.into_inner() {
            let wanted = stand_in.as_bytes();
            let starts = (0..text.len()).filter(|at| text[*at] == wanted[0] && text[*at..].starts_with(wanted));
            runs.extend(starts.flat_map(|start| of_stand_in.iter().map(move |run| Run { at: start + run.at, ..*run })));
        }
        ObjectTemplate { key, text, runs }
    }
}

impl ObjectTemplate {
    pub fn len(&self) -> usize {
        self.text.len()
    }

    /// One version of one object, followed by `tail`.
    pub fn instance(&self, object: u64, version: u64, tail: &str) -> Vec<u8> {
        let mut value = [&self.text, tail.as_bytes()].concat();
        for run in &self.runs {
            let random =
                Cell::new(run.seed ^ object ^ if run.redraw == Redraw::PerVersion { version << 28 } else { 0 });
            for eight in value[run.at..][..run.length].chunks_mut(8) {
                for (byte, drawn) in eight.iter_mut().zip(step(&random).to_le_bytes()) {
                    *byte = run.alphabet[usize::from(drawn) * run.alphabet.len() / 256];
                }
            }
        }
        value
    }

    pub fn for_go(&self) -> Value {
        let run = |run: &Run| {
            json!({
                "At": run.at, "Length": run.length, "Alphabet": BASE64_STANDARD.encode(run.alphabet), "Seed": run.seed,
                "OfVersion": run.redraw == Redraw::PerVersion,
            })
        };
        let runs = Vec::from_iter(self.runs.iter().map(run));
        json!({"Key": self.key, "Text": BASE64_STANDARD.encode(&self.text), "Runs": runs})
    }
}
