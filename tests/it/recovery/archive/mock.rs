//! A small S3 server in this process, with the bucket `backups`, and a hook that makes it misbehave.
//!
//! It checks no signature. Google's XML API is so similar that `gs://` works with it, too.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use lockstep_host::archive::credentials::Variables;
use lockstep_host::archive::{Archive, Options, Place};
use parking_lot::{Mutex, MutexGuard};
use rustls::{ServerConfig, ServerConnection, StreamOwned};

pub const URL: &str = "s3://backups/etcd";

pub struct MockS3 {
    pub endpoint: String,
    address: SocketAddr,
    shared: Arc<Shared>,
}

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    pub bucket: String,
    /// Empty for a listing (GET) and a deletion (POST).
    pub key: String,
    pub query: BTreeMap<String, String>,
    /// The names are in lower case.
    pub headers: BTreeMap<String, String>,
    pub body: Vec<u8>,
}

#[derive(Clone, Debug)]
pub enum Answer {
    Serve,
    /// A status with a code of S3. The request has no effect.
    Refuse(u16, &'static str),
    /// A status with this body. The request has no effect.
    Text(u16, String),
    /// The request takes effect, and the connection ends in the middle of the answer.
    Cut,
    /// The request has no effect, and is never answered.
    Silence,
}

type Hook = Arc<dyn Fn(&mut Request) -> Answer + Send + Sync>;

#[derive(Default)]
struct Shared {
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    requests: Mutex<Vec<Request>>,
    hook: Mutex<Option<Hook>>,
    is_stopped: Mutex<bool>,
}

impl MockS3 {
    pub fn start() -> MockS3 {
        MockS3::start_with(None)
    }

    pub fn start_with(tls: Option<Arc<ServerConfig>>) -> MockS3 {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
        let (address, shared) = (listener.local_addr().expect("an address"), Arc::<Shared>::default());
        let endpoint = format!("{}://{address}", if tls.is_some() { "https" } else { "http" });
        let mock = MockS3 { endpoint, address, shared: shared.clone() };
        std::thread::spawn(move || {
            for stream in listener.incoming().flatten().take_while(|_| !*shared.is_stopped.lock()) {
                let (shared, tls, _) = (shared.clone(), tls.clone(), stream.set_nodelay(true));
                std::thread::spawn(move || match tls {
                    Some(tls) => shared.converse(StreamOwned::new(ServerConnection::new(tls).expect("TLS"), stream)),
                    None => shared.converse(stream),
                });
            }
        });
        mock
    }

    /// The variables of a client.
    pub fn env(&self) -> Vec<(&'static str, String)> {
        let fixed = [("AWS_ACCESS_KEY_ID", "test-key"), ("AWS_SECRET_ACCESS_KEY", "test-secret")];
        let endpoints = ["AWS_ENDPOINT_URL", "AWS_ENDPOINT_URL_S3"].map(|name| (name, self.endpoint.as_str()));
        fixed.into_iter().chain(endpoints).map(|(name, value)| (name, value.to_owned())).collect()
    }

    /// A client of `SCHEME://backups/etcd` in this process. `variables` has further `NAME=value`, separated by blanks.
    pub fn open(&self, scheme: &str, variables: &str) -> Result<Archive, String> {
        self.open_with(scheme, variables, Options::default())
    }

    /// The mock also plays the instance, whatever `options` allow.
    pub fn open_with(&self, scheme: &str, variables: &str, options: Options) -> Result<Archive, String> {
        let names =
            ["GOOGLE_BASE_URL", "AZURE_STORAGE_ENDPOINT", "AWS_EC2_METADATA_SERVICE_ENDPOINT", "AZURE_MSI_ENDPOINT"];
        let pairs = variables.split(' ').filter_map(|pair| pair.split_once('='));
        let mut env: Vec<(&str, String)> = self.env();
        env.extend(names.map(|name| (name, self.endpoint.clone())));
        env.extend(pairs.map(|(name, value)| (name, value.to_owned())));
        open_behind(&format!("{scheme}://backups/etcd"), &self.endpoint, &env, options)
    }

    /// Replaces the hook, which runs before each request, on the connection's thread. It may change the request.
    pub fn hook(&self, hook: impl Fn(&mut Request) -> Answer + Send + Sync + 'static) {
        *self.shared.hook.lock() = Some(Arc::new(hook));
    }

    /// Gives this answer to the next `count` requests that match.
    pub fn fail(&self, count: usize, answer: Answer, matches: impl Fn(&Request) -> bool + Send + Sync + 'static) {
        let answers = Mutex::new(std::iter::repeat_n(answer, count));
        self.hook(move |request| matches(request).then(|| answers.lock().next()).flatten().unwrap_or(Answer::Serve));
    }

    /// The objects by their keys, such as `etcd/timelines/000001`.
    pub fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
        self.shared.objects.lock()
    }

    /// The requests since the last call.
    pub fn take_requests(&self) -> Vec<Request> {
        std::mem::take(&mut self.shared.requests.lock())
    }
}

impl Drop for MockS3 {
    fn drop(&mut self) {
        *self.shared.is_stopped.lock() = true;
        let _ = TcpStream::connect(self.address);
    }
}

impl Request {
    /// Empty if the header is absent.
    pub fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", String::as_str)
    }

    fn read(stream: &mut impl BufRead) -> Option<Request> {
        let head: Vec<String> = stream.lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
        let (method, target) = head.first()?.strip_suffix(" HTTP/1.1")?.split_once(' ')?;
        let fields = head[1..].iter().filter_map(|line| line.split_once(':'));
        let headers: BTreeMap<String, String> =
            fields.map(|(name, value)| (name.to_lowercase(), value.trim().to_owned())).collect();
        let mut body = vec![0; headers.get("content-length").map_or(Some(0), |length| length.parse().ok())?];
        stream.read_exact(&mut body).ok()?;
        let url = url::Url::parse(&format!("http://{}", headers.get("host")?)).ok()?.join(target).ok()?;
        let (path, _) = url::form_urlencoded::parse(url.path().as_bytes()).next()?;
        let (bucket, key) = match url.domain().and_then(|host| host.split_once('.')) {
            Some((bucket, _)) => (bucket, &path[1..]),
            None => path[1..].split_once('/').unwrap_or((&path[1..], "")),
        };
        let query = url.query_pairs().into_owned().collect();
        Some(Request {
            method: method.to_owned(),
            bucket: bucket.to_owned(),
            key: key.to_owned(),
            query,
            headers,
            body,
        })
    }
}

impl Shared {
    fn converse(&self, stream: impl Read + Write) -> io::Result<()> {
        let mut stream = BufReader::new(stream);
        while let Some(mut request) = Request::read(&mut stream) {
            self.requests.lock().push(request.clone());
            let hook = self.hook.lock().clone();
            let answer = match hook.map_or(Answer::Serve, |hook| hook(&mut request)) {
                Answer::Serve => self.serve(request),
                Answer::Refuse(status, code) => refusal(status, code),
                Answer::Text(status, text) => response(status, "", text.as_bytes()),
                Answer::Cut => {
                    let whole = self.serve(request);
                    return stream.get_mut().write_all(&whole[..whole.len() / 2]);
                }
                Answer::Silence => continue,
            };
            stream.get_mut().write_all(&answer)?;
            stream.get_mut().flush()?;
        }
        Ok(())
    }

    fn serve(&self, request: Request) -> Vec<u8> {
        let mut objects = self.objects.lock();
        let must_be_new = request.header("if-none-match") == "*" || request.header("x-goog-if-generation-match") == "0";
        match (request.method.as_str(), objects.get(&request.key)) {
            _ if request.bucket != "backups" => refusal(404, "NoSuchBucket"),
            ("PUT", Some(_)) if must_be_new => refusal(412, "PreconditionFailed"),
            ("PUT", _) => {
                objects.insert(request.key, request.body);
                response(200, "", b"")
            }
            ("POST", _) => {
                let mut result = "<DeleteResult>".to_owned();
                for rest in String::from_utf8_lossy(&request.body).split("<Key>").skip(1) {
                    let key = rest.split('<').next().unwrap_or_default();
                    objects.remove(key);
                    result += &format!("<Deleted><Key>{key}</Key></Deleted>");
                }
                response(200, "", (result + "</DeleteResult>").as_bytes())
            }
            _ if request.key.is_empty() => response(200, "", listing(&objects, &request.query).as_bytes()),
            (_, None) => refusal(404, "NoSuchKey"),
            ("DELETE", _) => {
                objects.remove(&request.key);
                response(204, "", b"")
            }
            (_, Some(object)) => download(object, request.header("range")),
        }
    }
}

/// A client in this process. The test's own `server` is its proxy for all other hosts, so no request can escape.
pub fn open(url: &str, server: &str, env: &[(&str, String)]) -> Result<Archive, String> {
    open_behind(url, server, env, Options::default())
}

fn open_behind(url: &str, server: &str, env: &[(&str, String)], options: Options) -> Result<Archive, String> {
    let mut variables: Variables = env.iter().map(|(name, value)| (name.to_string(), value.clone())).collect();
    let settings = [("PROXY_URL", server), ("PROXY_EXCLUDES", "127.0.0.1"), ("DISABLE_SYSTEM_CERTIFICATES", "true")];
    for cloud in ["AWS", "AZURE", "GOOGLE"] {
        variables.extend(settings.map(|(name, value)| (format!("{cloud}_{name}"), value.to_owned())));
    }
    Archive::open_with(&Place::parse(url)?, options, variables)
}

fn download(object: &[u8], range: &str) -> Vec<u8> {
    let Some((first, last)) = range.trim_start_matches("bytes=").split_once('-') else {
        return response(200, "", object);
    };
    let first: usize = first.parse().expect("an offset");
    if first >= object.len() {
        return refusal(416, "InvalidRange");
    }
    let last = last.parse().unwrap_or(usize::MAX).min(object.len() - 1);
    response(206, &format!("Content-Range: bytes {first}-{last}/{}\r\n", object.len()), &object[first..=last])
}

fn listing(objects: &BTreeMap<String, Vec<u8>>, query: &BTreeMap<String, String>) -> String {
    let get = |name| query.get(name).map_or("", String::as_str);
    let (prefix, after) = (get("prefix"), get("continuation-token").max(get("start-after")));
    let later = objects.range(prefix.max(after).to_owned()..).filter(|(key, _)| *key != after);
    let mut found = later.take_while(|(key, _)| key.starts_with(prefix));
    let (mut rows, mut last) = (String::new(), "");
    for (key, object) in found.by_ref().take(get("max-keys").parse().unwrap_or(1_000).min(1_000)) {
        let (size, time) = (object.len(), "<LastModified>2026-01-01T00:00:00Z</LastModified>");
        rows += &format!("<Contents><Key>{key}</Key><Size>{size}</Size>{time}</Contents>");
        last = key;
    }
    if found.next().is_some() {
        rows += &format!("<NextContinuationToken>{last}</NextContinuationToken>");
    }
    format!("<ListBucketResult>{rows}</ListBucketResult>")
}

fn refusal(status: u16, code: &str) -> Vec<u8> {
    response(status, "", format!("<Error><Code>{code}</Code><Message>refused</Message></Error>").as_bytes())
}

fn response(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    let fixed = "ETag: \"1\"\r\nLast-Modified: Thu, 01 Jan 2026 00:00:00 GMT\r\n";
    let head = format!("HTTP/1.1 {status} -\r\nContent-Length: {}\r\n{fixed}{headers}\r\n", body.len());
    [head.as_bytes(), body].concat()
}
