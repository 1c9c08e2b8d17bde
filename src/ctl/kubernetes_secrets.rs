//! Creates the Helm chart's secrets from inside Kubernetes, for renderings that cannot look them up.
//!
//! No value of an existing secret changes, so the command can run with each rendering, and beside itself. Its only
//! argument is an [`Order`], which the chart writes.

use std::fs::{self, File};
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

use hyper::{Method, Request, StatusCode};
use lockstep_host::client::http::reason;
use lockstep_host::golang::base64;
use lockstep_host::net::dialer::{Address, Dialer, Socket};
use lockstep_host::net::http1::{Connection, read_body};
use lockstep_host::net::tls::{self, ClientSettings, Protocol};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::client::block_on;
use crate::commands::snapshot::failed;
use crate::offline::pki::authority::{self, Choice};
use crate::offline::pki::issue::{self, Kind};
use crate::{Failure, code, emit};

/// The hidden command that the chart's job runs.
pub(crate) const COMMAND: &str = "__kubernetes-secrets";

/// Nothing renews the certificate.
const YEARS: i64 = 100;
const REQUEST_LIMIT: Duration = Duration::from_secs(30);
/// A secret has up to 1 MiB, and an annotation may repeat it.
const RESPONSE_MAX_BYTES: usize = 4 << 20;

#[derive(Deserialize)]
struct Order {
    /// The host and the port of the API server.
    host: String,
    port: String,
    /// The folder with the files of the service account.
    account: String,
    labels: Value,
    annotations: Value,
    secrets: Vec<Secret>,
}

#[derive(Deserialize)]
#[serde(untagged)]
enum Secret {
    /// `scratch` is a folder that ends with the pod, and takes the CA's key with it.
    Certificate {
        name: String,
        host: String,
        scratch: String,
    },
    Password {
        name: String,
        key: String,
    },
}

/// The secrets of one namespace.
struct Api {
    dialer: Dialer,
    server: String,
    path: String,
    token: String,
}

pub(crate) fn run(args: &[Vec<u8>]) -> Result<(), Failure> {
    let order: Order = serde_json::from_slice(&args.concat())
        .map_err(|why| Failure::new(code::BAD_ARGS, format!("{COMMAND} expects the Helm chart's JSON: {why}")))?;
    let api = Api::open(&order).map_err(failed)?;
    for secret in &order.secrets {
        let (Secret::Certificate { name, .. } | Secret::Password { name, .. }) = secret;
        let done = ensure(&api, &order, name, secret).map_err(|why| failed(format!("secret {name}: {why}")))?;
        emit(format!("secret {name}: {done}\n").as_bytes());
    }
    Ok(())
}

/// Returns what was done.
fn ensure(api: &Api, order: &Order, name: &str, secret: &Secret) -> Result<&'static str, String> {
    let (kind, data, created) = match secret {
        Secret::Certificate { host, scratch, .. } => ("kubernetes.io/tls", certificate(host, scratch)?, "created"),
        Secret::Password { key, .. } => {
            let created = "created. If the cluster already has a user root, put its password into this secret";
            ("Opaque", json!({key: base64(password()?.as_bytes())}), created)
        }
    };
    let metadata = json!({"name": name, "labels": order.labels, "annotations": order.annotations});
    if api.create(&json!({"metadata": metadata, "type": kind, "data": data}))? {
        return Ok(created);
    }
    // An earlier rendering may have had the secret. `kubectl apply --prune` deletes only what has one of these marks.
    let marks = json!({
        "annotations": {"kubectl.kubernetes.io/last-applied-configuration": null},
        "labels": {"applyset.kubernetes.io/part-of": null},
    });
    api.patch(name, &json!({"metadata": marks}))?;
    let found = api.patch(name, &json!({"metadata": {"annotations": order.annotations}}))?;
    // The password outlasts a change of its key: the cluster would not learn of a new one.
    if let Secret::Password { key, .. } = secret
        && found["data"][key].is_null()
    {
        let mut values = Vec::from_iter(found["data"].as_object().into_iter().flat_map(|data| data.values()));
        values.dedup();
        let [value] = values[..] else { return Err(format!("it lacks the key {key}: put root's password there")) };
        api.patch(name, &json!({"data": {key: value}}))?;
    }
    Ok("kept")
}

fn certificate(host: &str, dir: &str) -> Result<Value, String> {
    let ca = authority::make(dir, "", YEARS, false)?;
    let request = issue::Request {
        dir: dir.to_owned(),
        name: String::new(),
        is_nameless: false,
        hosts: vec![host.to_owned()],
        years: YEARS,
        is_forced: false,
    };
    let peer = issue::issue(&Choice::default().open(dir)?, Kind::Peer, &request)?;
    let encoded = |path: &str| read(path).map(|text| base64(text.as_bytes()));
    let key = encoded(&peer.key_file.unwrap_or_default())?;
    Ok(json!({"ca.crt": encoded(&ca.cert_file)?, "tls.crt": encoded(&peer.cert_file)?, "tls.key": key}))
}

fn password() -> Result<String, String> {
    let mut bytes = [0; 16];
    let filled = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes));
    filled.map_err(|why| format!("/dev/urandom: {why}"))?;
    Ok(format!("{:032x}", u128::from_le_bytes(bytes)))
}

fn read(path: &str) -> Result<String, String> {
    fs::read_to_string(path).map_err(|why| format!("{path}: {why}"))
}

impl Api {
    fn open(Order { host, port, account, .. }: &Order) -> Result<Api, String> {
        let common = tls::Settings { trusted_ca_file: format!("{account}/ca.crt"), ..tls::Settings::default() };
        let tls = tls::Client::new(ClientSettings { common, ..ClientSettings::default() })?;
        Ok(Api {
            dialer: Dialer { tls: Some(Arc::new(tls)), ..Dialer::default() },
            server: if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") },
            path: format!("/api/v1/namespaces/{}/secrets", read(&format!("{account}/namespace"))?.trim()),
            token: read(&format!("{account}/token"))?.trim().to_owned(),
        })
    }

    /// Returns false if the secret exists.
    fn create(&self, secret: &Value) -> Result<bool, String> {
        match self.call(Method::POST, &self.path, "application/json", secret)? {
            (StatusCode::CONFLICT, answer) if answer["reason"] == "AlreadyExists" => Ok(false),
            response => accepted(response).map(|_| true),
        }
    }

    /// Returns the changed secret.
    fn patch(&self, name: &str, patch: &Value) -> Result<Value, String> {
        accepted(self.call(Method::PATCH, &format!("{}/{name}", self.path), "application/merge-patch+json", patch)?)
    }

    fn call(&self, method: Method, path: &str, kind: &str, body: &Value) -> Result<(StatusCode, Value), String> {
        let request = Request::builder().method(method).uri(path).header("Host", &self.server);
        let request = request.header("Authorization", format!("Bearer {}", self.token)).header("Content-Type", kind);
        let request = request.body(body.to_string()).map_err(|why| why.to_string())?;
        let exchange = async {
            let address = Address { socket: Socket::Tcp(self.server.clone()), is_tls: true };
            let stream = self.dialer.dial(&address, Protocol::Http1).await.map_err(|why| why.to_string())?;
            let mut connection = Connection::new(stream).await.map_err(|why| reason(&why))?;
            let (head, body) = connection.send(request).await.map_err(|why| reason(&why))?.into_parts();
            let body = read_body(body, RESPONSE_MAX_BYTES).await.map_err(|why| reason(&why))?;
            Ok((head.status, serde_json::from_slice(&body).unwrap_or_default()))
        };
        let response = block_on(async { tokio::time::timeout(REQUEST_LIMIT, exchange).await });
        response.unwrap_or_else(|_| Err("timed out".to_owned())).map_err(|why| {
            let advice = "Let this pod reach it, or set the chart's existingSecret";
            format!("no answer from the API server at {}: {why}. {advice}", self.server)
        })
    }
}

fn accepted((status, answer): (StatusCode, Value)) -> Result<Value, String> {
    if !status.is_success() {
        return Err(format!("the API server answers {status}: {}", answer["message"].as_str().unwrap_or_default()));
    }
    Ok(answer)
}
