//! Reads the fields of a request as Go's `Request.ParseForm` does, with the same errors.

use lockstep_host::golang::unescape_url;

/// The fields of a request. Those of the body come before those of the URL.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Form {
    fields: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Form {
    /// The first value of a field. Further ones have no effect.
    pub fn first(&self, name: &str) -> Option<&[u8]> {
        self.fields.iter().find(|(known, _)| known == name.as_bytes()).map(|(_, value)| value.as_slice())
    }

    /// Adds the fields of a text such as `a=b&c=d`. Those that are well-formed are added even if others are not.
    pub fn add(&mut self, text: &[u8]) -> Result<(), String> {
        let mut result = Ok(());
        for field in text.split(|byte| *byte == b'&').filter(|field| !field.is_empty()) {
            if field.contains(&b';') {
                result = Err("invalid semicolon separator in query".to_owned());
                continue;
            }
            let end = field.iter().position(|byte| *byte == b'=').unwrap_or(field.len());
            let value = field.get(end + 1..).unwrap_or_default();
            match (unescape_url(&field[..end], true), unescape_url(value, true)) {
                (Ok(name), Ok(value)) => self.fields.push((name, value)),
                (Err(error), _) | (_, Err(error)) => result = result.and(Err(error)),
            }
        }
        result
    }
}

/// Whether a body with this `Content-Type` is a form, and the error if the header is malformed.
pub fn is_form(content_type: &[u8]) -> (bool, Result<(), String>) {
    let end = content_type.iter().position(|byte| *byte == b';').unwrap_or(content_type.len());
    let name = content_type[..end].trim_ascii().to_ascii_lowercase();
    if let Err(error) = check_name(&name) {
        return (false, Err(format!("mime: {error}")));
    }
    let parameters = check_parameters(&content_type[end..]);
    (name == b"application/x-www-form-urlencoded", parameters.map_err(|error| format!("mime: {error}")))
}

/// Splits a text after the leading characters that a token of HTTP can have.
fn token(text: &[u8]) -> (&[u8], &[u8]) {
    let is_end = |byte: &u8| !byte.is_ascii_graphic() || b"()<>@,;:\\\"/[]?=".contains(byte);
    text.split_at(text.iter().position(is_end).unwrap_or(text.len()))
}

fn check_name(name: &[u8]) -> Result<(), &'static str> {
    let (kind, rest) = token(name);
    if kind.is_empty() {
        return Err("no media type");
    }
    let Some((slash, rest)) = rest.split_first() else { return Ok(()) };
    let (subtype, rest) = token(rest);
    match (slash, subtype.is_empty(), rest.is_empty()) {
        (b'/', false, true) => Ok(()),
        (b'/', true, _) => Err("expected token after slash"),
        (b'/', ..) => Err("unexpected content after media subtype"),
        _ => Err("expected slash after first token"),
    }
}

/// Checks the part of a `Content-Type` from the first semicolon on.
fn check_parameters(mut text: &[u8]) -> Result<(), &'static str> {
    let mut names: Vec<Vec<u8>> = Vec::new();
    loop {
        text = text.trim_ascii_start();
        if text.is_empty() || text.trim_ascii_end() == b";" {
            return Ok(());
        }
        let (name, rest) = parameter(text).ok_or("invalid media parameter")?;
        if names.contains(&name) {
            return Err("duplicate parameter name");
        }
        names.push(name);
        text = rest;
    }
}

/// Reads `; name=value`. Returns the name and the rest.
fn parameter(text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let (name, rest) = token(text.strip_prefix(b";")?.trim_ascii_start());
    let value = rest.trim_ascii_start().strip_prefix(b"=")?.trim_ascii_start();
    let rest = match value.strip_prefix(b"\"") {
        Some(quoted) => {
            let mut is_escaped = false;
            let end = quoted.iter().position(|byte| {
                let ends = *byte == b'"' && !is_escaped;
                is_escaped = *byte == b'\\' && !is_escaped;
                ends
            });
            &quoted[end? + 1..]
        }
        None => {
            let (value, rest) = token(value);
            if value.is_empty() {
                return None;
            }
            rest
        }
    };
    (!name.is_empty()).then(|| (name.to_ascii_lowercase(), rest))
}
