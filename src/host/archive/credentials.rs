//! Finds the credentials for a cloud's object store, in the variables and files that the cloud's own tools use.
//!
//! Without any, `object_store` would ask the cloud's metadata address, and act in the name of the machine. That needs a
//! flag here.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{BufReader, ErrorKind, Read};
use std::path::PathBuf;
use std::str::FromStr;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Aws};
use object_store::azure::{AzureConfigKey as Azure, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Google};
use object_store::{ClientConfigKey, ObjectStore, RetryConfig};

use super::Options;
use super::place::Service;
use crate::os::errno_text;
use crate::text::lines;

const MOST_FILE_BYTES: u64 = 1 << 20;
/// The callers have time limits of their own, which grow with the size of an object.
const NO_TIMEOUT: &str = "1day";

pub type Variables = BTreeMap<String, String>;

/// The settings of a client. There is no client yet, so nothing can be sent.
#[derive(Debug)]
pub enum Prepared {
    S3(AmazonS3Builder),
    Google(GoogleCloudStorageBuilder),
    Azure(MicrosoftAzureBuilder),
}

impl Prepared {
    pub fn of(service: Service, variables: &Variables, options: &Options) -> Result<Prepared, String> {
        let (prepared, is_found, usual) = match service {
            Service::S3 => s3(variables)?,
            Service::Google => google(variables)?,
            Service::Azure => azure(variables)?,
        };
        if is_found || options.instance_credentials {
            return Ok(prepared);
        }
        Err(format!("no credentials: {usual}, or give {} to use those of the cloud instance", options.instance_flag))
    }

    pub(super) fn connect(self, bucket: &str, retry: RetryConfig) -> Result<Box<dyn ObjectStore>, String> {
        let built: object_store::Result<Box<dyn ObjectStore>> = match self {
            Prepared::S3(s3) => s3.with_bucket_name(bucket).with_retry(retry).build().map(|s3| Box::new(s3) as _),
            Prepared::Google(gs) => gs.with_bucket_name(bucket).with_retry(retry).build().map(|gs| Box::new(gs) as _),
            Prepared::Azure(az) => az.with_container_name(bucket).with_retry(retry).build().map(|az| Box::new(az) as _),
        };
        built.map_err(|error| error.to_string())
    }
}

/// The settings, whether they have credentials, and how these are usually given.
type Found = Result<(Prepared, bool, &'static str), String>;

fn s3(variables: &Variables) -> Found {
    let builder = keys(variables, "AWS_")?
        .into_iter()
        .fold(AmazonS3Builder::new(), |s3, (key, value)| s3.with_config(key, value));
    let builder = with_profile(builder, variables)?;
    let has = |key| builder.get_config_value(&key).is_some();
    let is_found = has(Aws::AccessKeyId) || has(Aws::WebIdentityTokenFile) && has(Aws::RoleArn);
    let is_plain = is_plain(builder.get_config_value(&Aws::S3Endpoint).or(builder.get_config_value(&Aws::Endpoint)))?;
    check_texts(&builder)?;
    let builder = builder.with_allow_http(is_plain).with_config(Aws::Client(ClientConfigKey::Timeout), NO_TIMEOUT);
    Ok((
        Prepared::S3(builder),
        is_found,
        "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, put them into ~/.aws/credentials",
    ))
}

fn google(variables: &Variables) -> Found {
    let settings = keys(variables, "GOOGLE_")?;
    let kinds =
        [Google::ServiceAccount, Google::ServiceAccountKey, Google::ApplicationCredentials, Google::BearerToken];
    let default = in_home(variables, ".config/gcloud/application_default_credentials.json");
    let is_found = settings.iter().any(|(key, _)| kinds.contains(key)) || default.is_some_and(|path| path.exists());
    let builder =
        settings.into_iter().fold(GoogleCloudStorageBuilder::new(), |gs, (key, value)| gs.with_config(key, value));
    let is_plain = is_plain(builder.get_config_value(&Google::BaseUrl))?;
    let builder = builder.with_config(Google::Client(ClientConfigKey::AllowHttp), is_plain.to_string());
    let builder = builder.with_config(Google::Client(ClientConfigKey::Timeout), NO_TIMEOUT);
    Ok((Prepared::Google(builder), is_found, "set GOOGLE_APPLICATION_CREDENTIALS to the key file of a service account"))
}

fn azure(variables: &Variables) -> Found {
    let builder = keys(variables, "AZURE_")?
        .into_iter()
        .fold(MicrosoftAzureBuilder::new(), |az, (key, value)| az.with_config(key, value));
    let kinds = [
        (Azure::Token, "bearer_token"),
        (Azure::AccessKey, "access_key"),
        (Azure::FederatedTokenFile, "workload_identity"),
        (Azure::ClientSecret, "client_secret"),
        (Azure::SasKey, "sas_token"),
    ];
    // With a named kind, incomplete credentials are an error, and no reason to fall back to the instance.
    let kind = kinds.into_iter().find(|(key, _)| builder.get_config_value(key).is_some()).map(|(_, kind)| kind);
    let is_plain = is_plain(builder.get_config_value(&Azure::Endpoint))?;
    let builder =
        builder.with_config(Azure::CredentialType, kind.unwrap_or("managed_identity")).with_allow_http(is_plain);
    let builder = builder.with_config(Azure::Client(ClientConfigKey::Timeout), NO_TIMEOUT);
    Ok((Prepared::Azure(builder), kind.is_some(), "set AZURE_STORAGE_ACCOUNT_NAME and AZURE_STORAGE_ACCOUNT_KEY"))
}

/// The variables that `object_store` knows. An empty one counts as unset.
fn keys<'a, K: FromStr>(variables: &'a Variables, prefix: &str) -> Result<Vec<(K, &'a str)>, String> {
    let mut found = Vec::new();
    for (name, value) in variables.iter().filter(|(name, value)| name.starts_with(prefix) && !value.trim().is_empty()) {
        let Ok(key) = name.to_ascii_lowercase().parse() else { continue };
        // A secret that was read from a file often ends with a line end. Only a key in JSON has more of them.
        let value = value.trim();
        if value.contains(char::is_control) && !value.starts_with('{') {
            return Err(format!("{name} has a line end or another control character"));
        }
        found.push((key, value));
    }
    Ok(found)
}

/// The settings of one profile in the text of one of AWS's files.
pub fn profile(text: &str, name: &str) -> BTreeMap<String, String> {
    let (mut settings, mut is_ours) = (BTreeMap::new(), false);
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some((section, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_ours = section.trim().strip_prefix("profile ").unwrap_or(section).trim() == name;
        } else if let Some((key, value)) = line.split_once('=').filter(|_| is_ours) {
            settings.insert(key.trim().to_ascii_lowercase(), value.trim().trim_matches(['"', '\'']).to_owned());
        }
    }
    settings
}

/// Adds what the variables do not set. Keys come from one source alone.
fn with_profile(mut builder: AmazonS3Builder, variables: &Variables) -> Result<AmazonS3Builder, String> {
    let name = variables.get("AWS_PROFILE").map_or("default", String::as_str);
    let mut settings = BTreeMap::new();
    for (variable, default) in [("AWS_CONFIG_FILE", ".aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")]
    {
        let named = variables.get(variable).map(PathBuf::from);
        let Some(path) = named.clone().or_else(|| in_home(variables, default)) else { continue };
        let text = match File::open(&path) {
            // A service may have no home, or no access to it.
            Err(error) if named.is_none() || error.kind() == ErrorKind::NotFound => continue,
            Err(error) => Err(errno_text(&error)),
            Ok(file) => lines::read_all(BufReader::new(file.take(MOST_FILE_BYTES))).map_err(|error| error.to_string()),
        };
        settings.extend(profile(&text.map_err(|why| format!("{}: {why}", path.display()))?, name));
    }
    let has = |builder: &AmazonS3Builder, key| builder.get_config_value(&key).is_some();
    let has_keys = has(&builder, Aws::AccessKeyId) || has(&builder, Aws::WebIdentityTokenFile);
    let rows = [
        ("aws_access_key_id", Aws::AccessKeyId, has_keys),
        ("aws_secret_access_key", Aws::SecretAccessKey, has_keys),
        ("aws_session_token", Aws::Token, has_keys),
        ("region", Aws::Region, has(&builder, Aws::Region)),
        ("endpoint_url", Aws::Endpoint, has(&builder, Aws::Endpoint)),
    ];
    for (name, key, _) in rows.into_iter().filter(|(.., is_set)| !is_set) {
        if let Some(value) = settings.get(name).filter(|value| !value.is_empty()) {
            builder = builder.with_config(key, value);
        }
    }
    Ok(builder)
}

/// These values go into headers and host names. `object_store` panics if they cannot.
fn check_texts(builder: &AmazonS3Builder) -> Result<(), String> {
    let keys = [Aws::AccessKeyId, Aws::SecretAccessKey, Aws::Token, Aws::Region];
    let is_allowed = |key, byte: u8| match key {
        Aws::Region => byte.is_ascii_alphanumeric() || b"-_.".contains(&byte),
        _ => byte.is_ascii_graphic(),
    };
    let is_wrong =
        |key: &Aws| builder.get_config_value(key).is_some_and(|value| !value.bytes().all(|b| is_allowed(*key, b)));
    match keys.iter().find(|key| is_wrong(key)) {
        Some(key) => Err(format!("{} has a blank, a line end or another stray character", key.as_ref().to_uppercase())),
        None => Ok(()),
    }
}

/// Whether the operator has chosen an endpoint without TLS.
fn is_plain(endpoint: Option<String>) -> Result<bool, String> {
    let Some(endpoint) = endpoint else { return Ok(false) };
    let uri = endpoint.parse::<http::Uri>().ok().filter(|_| url::Url::parse(&endpoint).is_ok());
    match uri.as_ref().and_then(http::Uri::scheme_str) {
        Some(scheme @ ("http" | "https")) => Ok(scheme == "http"),
        _ => Err(format!("the endpoint {endpoint:?} is no URL that begins with https:// or http://")),
    }
}

fn in_home(variables: &Variables, path: &str) -> Option<PathBuf> {
    Some(PathBuf::from(variables.get("HOME")?).join(path))
}
