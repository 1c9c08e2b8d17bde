//! Lets `aws-config` find AWS's credentials and hosts. It gets our variables, files and HTTP client, and
//! has its own order of sources, retries and time limits.

use std::collections::HashMap;
use std::time::Duration;
use std::{future, io};

use async_trait::async_trait;
use aws_config::{BehaviorVersion, ConfigLoader, Region};
use aws_runtime::env_config::file::{EnvConfigFileKind, EnvConfigFiles};
use aws_sdk_sts::config::endpoint::{DefaultResolver, Params, ResolveEndpoint};
use aws_sdk_sts::config::{AsyncSleep, ProvideCredentials, Sleep};
use aws_smithy_runtime_api::client::http::{HttpConnector, HttpConnectorFuture, SharedHttpConnector, http_client_fn};
use aws_smithy_runtime_api::client::orchestrator::{HttpRequest, HttpResponse};
use aws_smithy_runtime_api::client::result::ConnectorError;
use futures_util::FutureExt;
use object_store::aws::AwsCredential;
use object_store::client::HttpClient;
use tokio::task::unconstrained;
use tokio::time::timeout;
use tracing::Dispatch;
use tracing::instrument::WithSubscriber;

use super::aws::Profiles;
use super::syntax::Settings;
use super::tokens::{Error, IssuedToken, Issuer};
use super::{Sources, word};
use crate::archive::transport::{Connector, Failure, text_of};

const TOKEN_FILE: &str = "AWS_WEB_IDENTITY_TOKEN_FILE";
/// The keys of a profile that the library gets.
const PASSED: [&str; 14] = [
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
    "credential_source",
    "ec2_metadata_service_endpoint",
    "ec2_metadata_service_endpoint_mode",
    "endpoint_url",
    "external_id",
    "role_arn",
    "role_session_name",
    "source_profile",
    "use_dualstack_endpoint",
    "use_fips_endpoint",
    "web_identity_token_file",
];
/// These name the host for tokens, before `endpoint_url`.
const STS_ENDPOINTS: [&str; 2] = ["services.sts.endpoint_url", "sts.endpoint_url"];
/// These need a person or another program.
const UNSUPPORTED: [&str; 5] = ["credential_process", "sso_session", "sso_start_url", "login_session", "mfa_serial"];

/// The library's search: keys in variables, the profile with its roles, the variables of a web identity, the
/// container, and the instance.
pub(super) struct Chain {
    variables: HashMap<String, String>,
    profiles: Profiles,
    profile: String,
    region: Region,
    instance_credentials: bool,
    client: HttpClient,
}

/// Sends the library's requests.
#[derive(Debug)]
struct Transport {
    client: HttpClient,
    timeout: Duration,
}

/// Stands for the network and the clock in a search that sends no request, and in which no time passes.
#[derive(Debug)]
struct Offline;

impl Chain {
    /// `endpoint` is that of all services, under any of the names that `object_store` knows.
    pub(super) fn new(
        sources: &Sources,
        mut profiles: Profiles,
        (profile, settings): (String, &Settings),
        region: &str,
        endpoint: Option<String>,
        connector: &Connector,
    ) -> Result<Chain, String> {
        let names = sources.variables.keys().filter(|name| name.starts_with("AWS_"));
        let mut variables: HashMap<_, _> =
            names.filter_map(|name| Some((name.clone(), sources.variable(name)?))).collect();
        variables.extend(endpoint.map(|url| ("AWS_ENDPOINT_URL".to_owned(), url)));
        variables.insert("AWS_PROFILE".to_owned(), plain_name(&profile));
        if let Some(url) = STS_ENDPOINTS.iter().find_map(|key| settings.get(*key)) {
            profiles.entry(profile.clone()).or_default().insert("endpoint_url".to_owned(), url.clone());
        }
        // The library refuses these beside a host, but that host is what the operator has chosen for them.
        if variables.contains_key("AWS_ENDPOINT_URL_STS") {
            variables
                .extend(["FIPS", "DUALSTACK"].map(|kind| (format!("AWS_USE_{kind}_ENDPOINT"), "false".to_owned())));
        }
        // The library would pass over half of a pair, and act in another name.
        let pairs = [("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"), (TOKEN_FILE, "AWS_ROLE_ARN")];
        let first = pairs.into_iter().find(|(one, _)| variables.contains_key(*one));
        if let Some((one, other)) = first.filter(|(_, other)| !variables.contains_key(*other)) {
            return Err(format!("{one} needs {other}"));
        }
        variables.entry("AWS_ROLE_SESSION_NAME".to_owned()).or_insert_with(|| "WebIdentitySession".to_owned());
        let region = Region::new(region.to_owned());
        let client = connector.plain(&sources.token_options("AWS_")).map_err(|error| error.to_string())?;
        Ok(Chain { variables, profiles, profile, region, instance_credentials: sources.instance_credentials, client })
    }

    /// Whether the variables of a web identity follow after a profile without credentials.
    pub(super) fn has_web_identity(&self) -> bool {
        self.variables.contains_key(TOKEN_FILE) && self.setting("credential_source").is_none()
    }

    /// Searches the keys in variables and the profile, up to the first request. Without a profile, the error is empty.
    pub(super) fn check(&self) -> Result<(), String> {
        let mut variables = self.variables_for(false);
        variables.remove(TOKEN_FILE);
        let offline = http_client_fn(|_, _| SharedHttpConnector::new(Offline));
        let loader = self.loader(variables).http_client(offline).sleep_impl(Offline);
        let Some(Err(error)) = unconstrained(search(loader)).now_or_never() else { return Ok(()) };
        let cause = std::iter::successors(Some(&*error as &dyn std::error::Error), |cause| cause.source()).last();
        // A token's file may come later.
        let Some(cause) = cause.filter(|cause| !cause.is::<io::Error>()) else { return Ok(()) };
        let Some(profile) = self.profiles.get(&self.profile) else { return Err(String::new()) };
        let cause = cause.to_string();
        // A search that has found nothing has a line for each source.
        let line = cause.lines().find_map(|line| line.trim().strip_prefix("Profile: "));
        let why = match (UNSUPPORTED.iter().find(|key| profile.contains_key(**key)), line) {
            (Some(key), _) => {
                format!("{key}, which is not supported (`aws configure export-credentials` prints its keys)")
            }
            (_, Some(line)) => line.split_once(": ").map_or("it leads to no keys", |(_, why)| why).to_owned(),
            (_, None) => cause.clone(),
        };
        Err(format!("the profile {:?}: {why}", self.profile))
    }

    fn setting(&self, key: &str) -> Option<&String> {
        self.profiles.get(&self.profile)?.get(key)
    }

    fn variables_for(&self, with_instance: bool) -> HashMap<String, String> {
        let mut variables = self.variables.clone();
        if !with_instance {
            variables.retain(|name, _| !name.starts_with("AWS_CONTAINER_"));
            variables.insert("AWS_EC2_METADATA_DISABLED".to_owned(), "true".to_owned());
        }
        variables
    }

    fn loader(&self, variables: HashMap<String, String>) -> ConfigLoader {
        let files = EnvConfigFiles::builder().with_contents(EnvConfigFileKind::Config, strictly(&self.profiles));
        let loader = aws_config::defaults(BehaviorVersion::latest());
        loader.env(variables.into()).profile_files(files.build()).region(self.region.clone())
    }
}

#[async_trait]
impl Issuer for Chain {
    type Token = AwsCredential;

    fn purpose(&self) -> String {
        let of_web = |role| format!("assuming the role_arn {role} with the file of a web identity");
        match (self.setting("role_arn"), self.variables.get("AWS_ROLE_ARN")) {
            (Some(role), _) if self.setting("web_identity_token_file").is_some() => of_web(role),
            (Some(role), _) => format!("assuming the role_arn {role}"),
            (None, Some(role)) if self.has_web_identity() && self.setting("aws_access_key_id").is_none() => {
                of_web(role)
            }
            (None, _) => format!("finding credentials for the profile {:?}", self.profile),
        }
    }

    async fn issue(&self) -> Result<IssuedToken<AwsCredential>, Error> {
        let client = self.client.clone();
        let transport = http_client_fn(move |settings, _| {
            // Our client does not tell when it has connected, so the two limits are added.
            let timeout = settings.read_timeout().map(|read| read + settings.connect_timeout().unwrap_or_default());
            SharedHttpConnector::new(Transport { client: client.clone(), timeout: timeout.unwrap_or(Duration::MAX) })
        });
        search(self.loader(self.variables_for(self.instance_credentials)).http_client(transport)).await
    }
}

impl HttpConnector for Transport {
    fn call(&self, request: HttpRequest) -> HttpConnectorFuture {
        let body = request.body().bytes().unwrap_or_default();
        if body.starts_with(b"Action=AssumeRoleWithWebIdentity") && !request.uri().starts_with("https://") {
            let refusal = Failure::Other("a web identity needs an AWS_ENDPOINT_URL_STS with https://".to_owned());
            return HttpConnectorFuture::ready(Err(ConnectorError::user(refusal.into())));
        }
        let sending = timeout(self.timeout, send(self.client.clone(), request));
        let late = format!("no answer within {} s", self.timeout.as_secs());
        HttpConnectorFuture::new(async move {
            sending.await.map_err(|_| ConnectorError::timeout(late.into()))?.map_err(ConnectorError::io)
        })
    }
}

impl HttpConnector for Offline {
    fn call(&self, _: HttpRequest) -> HttpConnectorFuture {
        HttpConnectorFuture::new(future::pending())
    }
}

impl AsyncSleep for Offline {
    fn sleep(&self, _: Duration) -> Sleep {
        Sleep::new(future::pending())
    }
}

/// Such as `amazonaws.com.cn`. The library knows the hosts of STS only, but a region has one domain for all services.
pub(super) fn domain_of(region: &str) -> Option<String> {
    let params = Params::builder().region(region).build().ok()?;
    let endpoint = DefaultResolver::new().resolve_endpoint(&params).now_or_never()?.ok()?;
    Some(endpoint.url().split_once(&format!(".{region}."))?.1.to_owned())
}

async fn search(loader: ConfigLoader) -> Result<IssuedToken<AwsCredential>, Error> {
    let search = async {
        let provider = loader.load().await.credentials_provider().ok_or("aws-config has no provider")?;
        Ok::<_, Error>(provider.provide_credentials().await?)
    };
    // The library logs each step, and our callers report the result.
    let found = search.with_subscriber(Dispatch::none()).await?;
    let token = AwsCredential {
        key_id: word("AWS_ACCESS_KEY_ID", found.access_key_id())?,
        secret_key: word("AWS_SECRET_ACCESS_KEY", found.secret_access_key())?,
        token: found.session_token().map(|token| word("AWS_SESSION_TOKEN", token)).transpose()?,
    };
    Ok(IssuedToken { token, expiry: found.expiry() })
}

async fn send(client: HttpClient, request: HttpRequest) -> Result<HttpResponse, Error> {
    let body = request.body().bytes().unwrap_or_default().to_vec();
    let (head, body) = client.execute(request.try_into_http1x()?.map(|_| body.into())).await?.into_parts();
    Ok(http::Response::from_parts(head, text_of(body).await?.into()).try_into()?)
}

/// The name of a profile for the library, which passes over names with blanks and other signs.
fn plain_name(name: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    name.bytes().map(|byte| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02x}") }).collect()
}

/// What the library needs of the profiles, in its syntax. It would refuse the whole file for a colon or an odd line.
fn strictly(profiles: &Profiles) -> String {
    let mut text = String::new();
    for (name, settings) in profiles {
        text += &format!("[profile {}]\nrole_session_name=lockstep\n", plain_name(name));
        // Nobody is there to type a code. And a role without a source must not hide the profile's keys.
        let has = |key: &str| settings.contains_key(key);
        let has_source = ["source_profile", "credential_source", "web_identity_token_file"].into_iter().any(has);
        let is_passed = |key: &&str| *key != "role_arn" || has_source && !has("mfa_serial");
        for (key, value) in PASSED.into_iter().filter(is_passed).filter_map(|key| settings.get_key_value(key)) {
            text += &format!("{key}={}\n", if key == "source_profile" { plain_name(value) } else { value.clone() });
        }
    }
    text
}
