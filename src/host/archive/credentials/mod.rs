//! Makes the client of a cloud's object store from the variables and files that the cloud's own tools use.
//!
//! Without credentials, `object_store` would ask the cloud's metadata address, and act in the name of the machine. That
//! needs a flag here. A wrong setting that the client can do without is a *doubt*: a warning, and a part of each error.

mod aws;
mod aws_library;
mod azure;
mod google;
pub mod syntax;
mod tokens;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::{Path, PathBuf};
use std::str::FromStr;

use object_store::client::HttpConnector;
use object_store::list::PaginatedListStore;
use object_store::{Certificate, ClientOptions, ObjectStore, RetryConfig};

use super::Options;
use super::place::Service;
use super::transport::Connector;
use crate::os::errno_text;
use crate::text::lines;

const MOST_FILE_BYTES: u64 = 1 << 20;
/// A longer value of a variable is probably a key or a token.
const MOST_PATH_BYTES: usize = 255;

pub type Variables = BTreeMap<String, String>;

pub(super) trait Store: ObjectStore + PaginatedListStore {}

/// All that a client is made from.
pub(super) struct Sources {
    service: Service,
    bucket: String,
    variables: Variables,
    instance_credentials: bool,
    instance_flag: &'static str,
    /// Each file that was asked for.
    files: BTreeMap<PathBuf, Content>,
    doubts: Vec<String>,
}

pub(super) struct Client {
    pub store: Box<dyn Store>,
    /// Where the data goes, if the settings say so.
    pub endpoint: Option<String>,
    pub dialect: Dialect,
    /// The fields of the dialect that the settings leave open.
    pub choices: Dialect,
    pub doubts: Vec<String>,
}

/// Differences between S3 servers that only their answers reveal.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Dialect {
    /// Object Lock demands a checksum header, and some servers refuse one.
    pub omits_checksum: bool,
    /// Virtual hosts are asked for, but the endpoint has no subdomain for the bucket, or is an alias of the bucket.
    pub keeps_host: bool,
}

/// The text of a file, or why it has none.
type Content = Result<String, Unreadable>;

#[derive(Clone, PartialEq, Eq)]
struct Unreadable {
    kind: ErrorKind,
    text: String,
}

impl<T: ObjectStore + PaginatedListStore> Store for T {}

impl Sources {
    pub(super) fn new(service: Service, bucket: &str, variables: Variables, options: &Options) -> Sources {
        let Options { instance_credentials, instance_flag, .. } = *options;
        let (bucket, files, doubts) = (bucket.to_owned(), BTreeMap::new(), Vec::new());
        Sources { service, bucket, variables, instance_credentials, instance_flag, files, doubts }
    }

    /// Sends no request.
    pub(super) fn client(&mut self, dialect: Dialect) -> Result<Client, String> {
        let client = match self.service {
            Service::S3 => aws::client(self, dialect),
            Service::Google => google::client(self),
            Service::Azure => azure::client(self),
        };
        let doubts = Vec::from_iter(std::mem::take(&mut self.doubts).iter().map(|doubt| self.redact(doubt)));
        match client {
            Ok(client) => Ok(Client { dialect, doubts, ..client }),
            Err(error) => Err([doubts, vec![self.redact(&error)]].concat().join("; ")),
        }
    }

    /// Removes from an error the passwords in URLs, and keys that a variable has in place of a file's name.
    pub(super) fn redact(&self, error: &str) -> String {
        let mut error = error.to_owned();
        for (name, value) in &self.variables {
            let value = value.trim();
            if value.len() > MOST_PATH_BYTES || value.contains('\n') || value.contains('{') && value.contains('"') {
                error = error.replace(value, &format!("(the text in {name}, which is no file's name)"));
            }
        }
        let hide = |word: &str| {
            let (scheme, rest) = word.split_once("://")?;
            let host = rest.split('/').next()?.rfind('@')?;
            Some(format!("{scheme}://…{}", &rest[host..]))
        };
        error.split_inclusive(' ').map(|word| hide(word).unwrap_or_else(|| word.to_owned())).collect()
    }

    /// Reads the files again, and tells whether one has changed. A pipe can be read only once.
    pub(super) fn reread(&mut self) -> bool {
        let mut has_changed = false;
        for (path, content) in self.files.iter_mut().filter(|(path, _)| path.is_file()) {
            has_changed |= std::mem::replace(content, read(path)) != *content;
        }
        has_changed
    }

    /// An empty variable counts as unset.
    fn variable(&self, name: &str) -> Option<String> {
        self.variables.get(name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())
    }

    /// The variables that `object_store` knows.
    fn keys<K: FromStr>(&self, prefix: &str) -> Result<Vec<(K, String)>, String> {
        let mut found = Vec::new();
        for name in self.variables.keys().filter(|name| name.starts_with(prefix)) {
            let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), self.variable(name)) else { continue };
            // Only a key in JSON has several lines.
            if value.contains(char::is_control) && !value.starts_with('{') {
                return Err(format!("{name} has a line end or another control character"));
            }
            found.push((key, value));
        }
        Ok(found)
    }

    /// Reads a file, and watches it from now on. `~/` is the home directory.
    fn file(&mut self, path: &str) -> Content {
        let in_home = path.strip_prefix("~/").zip(self.variables.get("HOME"));
        let path = in_home.map_or_else(|| PathBuf::from(path), |(rest, home)| Path::new(home).join(rest));
        self.files.entry(path).or_insert_with_key(|path| read(path)).clone()
    }

    /// A connector that trusts the CAs in the file that `variable` names, or else `fallback`.
    fn connector(&mut self, variable: &str, fallback: Option<&String>) -> Connector {
        let named = self.variable(variable).map(|path| (variable, path));
        let Some((setting, path)) = named.or(fallback.map(|path| ("ca_bundle", path.clone()))) else {
            return Connector::default();
        };
        let connector = self.file(&path).map_err(String::from).and_then(|text| {
            let connector = Connector(Certificate::from_pem_bundle(text.as_bytes()).unwrap_or_default());
            let alone = ClientOptions::new().with_no_system_certificates(true);
            let is_valid = !connector.0.is_empty() && connector.connect(&alone).is_ok();
            is_valid.then_some(connector).ok_or_else(|| format!("{path} is not a file of certificates in PEM"))
        });
        connector.unwrap_or_else(|why| {
            self.doubts.push(format!("{setting} is ignored: {why}"));
            Connector::default()
        })
    }

    /// The options of a client for services that issue tokens, with the proxy of the store.
    fn token_options(&self, prefix: &str) -> ClientOptions {
        let setting =
            |name: &String| name.strip_prefix(prefix)?.to_ascii_lowercase().parse().ok().zip(self.variable(name));
        let settings = self.variables.keys().filter_map(setting);
        let options = settings.fold(ClientOptions::new(), |options, (key, value)| options.with_config(key, value));
        options.with_allow_http(true)
    }

    /// Fails unless the instance's credentials may be used. `usual` says how others are given.
    fn allow_instance(&self, usual: &str) -> Result<(), String> {
        if self.instance_credentials {
            return Ok(());
        }
        Err(format!("no credentials: {usual}, or give {} to use those of the cloud instance", self.instance_flag))
    }
}

impl Client {
    fn new(store: object_store::Result<impl Store>, endpoint: Option<String>) -> Result<Client, String> {
        let store = Box::new(store.map_err(|error| error.to_string())?);
        Ok(Client { store, endpoint, dialect: Dialect::default(), choices: Dialect::default(), doubts: Vec::new() })
    }
}

impl From<Unreadable> for String {
    fn from(unreadable: Unreadable) -> String {
        unreadable.text
    }
}

fn read(path: &Path) -> Content {
    let unreadable = |kind, why: String| Unreadable { kind, text: format!("{}: {why}", path.display()) };
    let file = File::open(path).map_err(|error| unreadable(error.kind(), errno_text(&error)))?;
    let text = lines::read_all(io::BufReader::new(file.take(MOST_FILE_BYTES)));
    text.map_err(|error| unreadable(ErrorKind::InvalidData, error.to_string()))
}

/// The session repeats requests, with fresh credentials and signatures.
fn no_retries() -> RetryConfig {
    RetryConfig { max_retries: 0, ..RetryConfig::default() }
}

/// Whether the operator has chosen an endpoint without TLS. Fails if it is no URL.
fn is_plain(endpoint: Option<&str>) -> Result<bool, String> {
    let Some(endpoint) = endpoint else { return Ok(false) };
    let uri = endpoint.parse::<http::Uri>().ok().filter(|_| url::Url::parse(endpoint).is_ok());
    match uri.as_ref().and_then(http::Uri::scheme_str) {
        Some(scheme @ ("http" | "https")) => Ok(scheme == "http"),
        _ if endpoint.contains(['@', '=']) => {
            Err("the endpoint is no URL that begins with https:// or http://, and seems to have a secret".to_owned())
        }
        _ => Err(format!("the endpoint {endpoint:?} is no URL that begins with https:// or http://")),
    }
}

/// Checks a value that goes into a header. `object_store` panics if it cannot.
fn word(name: &str, value: &str) -> Result<String, String> {
    if value.bytes().all(|byte| byte.is_ascii_graphic()) { Ok(value.to_owned()) } else { Err(stray(name)) }
}

/// Checks a value that goes into a host name.
fn check_label(name: &str, value: &str) -> Result<(), String> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if value.bytes().all(is_allowed) { Ok(()) } else { Err(stray(name)) }
}

fn stray(name: &str) -> String {
    format!("{name} has a blank, a line end or another stray character")
}
