//! Fetches the page `/metrics` of a server, and parses it as Prometheus does.

use std::collections::BTreeMap;
use std::io::{Read, Write};
use std::net::TcpStream;

use super::wait::eventually;

#[derive(Default)]
pub struct Page {
    /// The help text and the type of each metric family, by the family's name.
    pub families: BTreeMap<String, (String, String)>,
    /// The value of each sample, by the sample's name and sorted labels.
    pub samples: BTreeMap<String, f64>,
}

impl Page {
    pub fn of(url: &str) -> Page {
        // The request uses HTTP/1.0, so that the response is not chunked.
        let mut stream = TcpStream::connect(url.trim_start_matches("http://")).expect("the server accepts");
        write!(stream, "GET /metrics HTTP/1.0\r\nHost: localhost\r\n\r\n").expect("the request is sent");
        let mut text = String::new();
        stream.read_to_string(&mut text).expect("the answer is read");
        assert!(text.starts_with("HTTP/1.0 200"), "{text}");
        let mut page = Page::default();
        for line in text.lines().map(str::trim) {
            if let Some((name, help)) = line.strip_prefix("# HELP ").and_then(|l| l.split_once(' ')) {
                page.families.entry(name.to_owned()).or_default().0 = help.to_owned();
            } else if let Some((name, kind)) = line.strip_prefix("# TYPE ").and_then(|l| l.split_once(' ')) {
                page.families.entry(name.to_owned()).or_default().1 = kind.to_owned();
            } else if let Some((sample, value)) = line.rsplit_once(' ')
                && let Ok(value) = value.parse()
            {
                page.samples.insert(sorted_labels(sample), value);
            }
        }
        page
    }

    /// Waits until the page fulfils a condition.
    #[track_caller]
    pub fn when(url: &str, condition: &str, holds: impl Fn(&Page) -> bool) -> Page {
        eventually(&format!("{url} shows {condition}"), || Some(Page::of(url)).filter(&holds))
    }

    pub fn value(&self, sample: &str) -> f64 {
        self.samples.get(&sorted_labels(sample)).copied().unwrap_or(f64::NAN)
    }

    /// The sum of all samples of a family.
    pub fn sum(&self, family: &str) -> f64 {
        let of = |sample: &str| sample.split('{').next() == Some(family);
        self.samples.iter().filter(|(sample, _)| of(sample)).map(|(_, value)| value).sum()
    }

    /// The names of a family's samples with their label names. Label values are left out, except the bounds of
    /// buckets.
    pub fn shape(&self, family: &str) -> Vec<String> {
        let of = |sample: &&String| {
            let name = sample.split('{').next().unwrap_or_default();
            let tail = name.strip_prefix(family);
            tail.is_some_and(|tail| matches!(tail, "" | "_bucket" | "_sum" | "_count"))
        };
        let mut shape: Vec<String> = self.samples.keys().filter(of).map(|sample| names_of(sample)).collect();
        shape.dedup();
        shape.sort();
        shape.dedup();
        shape
    }
}

fn sorted_labels(sample: &str) -> String {
    let Some((name, labels)) = sample.split_once('{') else { return sample.to_owned() };
    let mut labels: Vec<&str> = labels.trim_end_matches('}').split(',').collect();
    labels.sort_unstable();
    format!("{name}{{{}}}", labels.join(","))
}

/// The sample's name with its label names. Label values are left out, except for `le`, the bound of a bucket.
fn names_of(sample: &str) -> String {
    let Some((name, labels)) = sample.split_once('{') else { return sample.to_owned() };
    let labels = labels.trim_end_matches('}').split(',');
    let labels = labels.map(|label| match label.strip_prefix("le=") {
        // The bound is parsed, because the same number can be written in several ways.
        Some(bound) => format!("le={:?}", bound.trim_matches('"').parse::<f64>()),
        None => label.split('=').next().unwrap_or_default().to_owned(),
    });
    format!("{name}{{{}}}", labels.collect::<Vec<_>>().join(","))
}
