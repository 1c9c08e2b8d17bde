//! The client for S3, from AWS's variables and profiles. A variable takes precedence over a profile.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;

use async_trait::async_trait;
use object_store::StaticCredentialProvider;
use object_store::aws::{
    AmazonS3Builder, AmazonS3ConfigKey as Key, AwsAuthorizer, AwsCredential, AwsCredentialProvider, Checksum,
};
use object_store::client::HttpClient;
use url::Url;

use super::syntax::{Settings, sections};
use super::tokens::{self, Issuer, Renewed};
use super::{Client, Dialect, Sources, check_label, is_plain, no_retries, word};
use crate::archive::transport::{Connector, element};

const USUAL: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, put them into ~/.aws/credentials";
const FILES: [(&str, &str); 2] =
    [("AWS_CONFIG_FILE", "~/.aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")];
/// These need a person or another program.
const UNSUPPORTED: [&str; 5] = ["credential_process", "sso_session", "sso_start_url", "login_session", "mfa_serial"];
/// Keys of a profile, by precedence. AWS's tools prefer the `services` section, which would move existing archives.
const S3_ENDPOINTS: [&str; 4] = ["s3api.endpoint_url", "s3.endpoint_url", "endpoint_url", "services.s3.endpoint_url"];
const STS_ENDPOINTS: [&str; 3] = ["services.sts.endpoint_url", "sts.endpoint_url", "endpoint_url"];
const REGIONS: [&str; 3] = ["s3api.region", "s3.region", "region"];
/// The domains of AWS's other partitions, by the beginning of their regions' names.
const DOMAINS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("eu-isoe-", "cloud.adc-e.uk"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("us-isof-", "csp.hci.ic.gov"),
];
/// With these, AWS's libraries choose other hosts. Each is a key of a profile, and has a variable.
const OTHER_HOSTS: [&str; 3] = ["use_fips_endpoint", "use_dualstack_endpoint", "ignore_configured_endpoint_urls"];
const MOST_ROLES: usize = 8;

type Profiles = BTreeMap<String, Settings>;

/// Finds the credentials of a profile, which may come from other profiles.
struct Chain<'a> {
    sources: &'a Sources,
    profiles: &'a Profiles,
    /// The settings of the variables.
    builder: &'a AmazonS3Builder,
    connector: &'a Connector,
    region: String,
    /// Where tokens are exchanged, or why that is not known.
    sts: Result<String, String>,
}

/// A role that is assumed with other credentials.
struct Role {
    source: AwsCredentialProvider,
    profile: Settings,
    client: HttpClient,
    region: String,
    sts: String,
}

pub(super) fn client(sources: &mut Sources, dialect: Dialect) -> Result<Client, String> {
    let profiles = profiles(sources)?;
    let (name, profile) = chosen(sources, &profiles);
    let connector = sources.connector("AWS_CA_BUNDLE", profile.get("ca_bundle"));
    let builder = AmazonS3Builder::new().with_http_connector(connector.clone()).with_retry(no_retries());
    let builder = sources.keys("AWS_")?.into_iter().fold(builder, |s3, (key, value)| s3.with_config(key, value));
    let variable = |key| builder.get_config_value(&key);
    let in_variables = |own| variable(own).or(variable(Key::Endpoint));
    let mut in_profile = |keys: &[&str]| first_of(&profile, keys, &mut sources.doubts);
    let region = variable(Key::Region).or_else(|| in_profile(&REGIONS)).unwrap_or_else(|| "us-east-1".to_owned());
    check_label("AWS_REGION", &region)?;
    let endpoint = in_variables(Key::S3Endpoint).or_else(|| in_profile(&S3_ENDPOINTS));
    let domain = DOMAINS.iter().find(|(start, _)| region.starts_with(start)).map(|(_, domain)| *domain);
    let endpoint = endpoint.or_else(|| Some(format!("https://s3.{region}.{}", domain?)));
    let is_on = |key: &&str| {
        let value = sources.variable(&format!("AWS_{}", key.to_uppercase())).or(profile.get(*key).cloned());
        value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
    };
    let unsupported = OTHER_HOSTS.into_iter().find(is_on);
    let sts = in_variables(Key::StsEndpoint).or(STS_ENDPOINTS.iter().find_map(|key| profile.get(*key)).cloned());
    let sts = match unsupported.filter(|_| variable(Key::StsEndpoint).is_none()) {
        Some(key) => Err(format!("{key} is not supported: name the host for tokens in AWS_ENDPOINT_URL_STS")),
        None => Ok(sts.unwrap_or_else(|| format!("https://sts.{region}.{}", domain.unwrap_or("amazonaws.com")))),
    };
    sources.doubts.extend(unsupported.map(|key| format!("{key} is ignored: name the host in AWS_ENDPOINT_URL_S3")));
    let mut choices = Dialect { omits_checksum: variable(Key::Checksum).is_none(), keeps_host: false };

    let builder = builder.with_bucket_name(&sources.bucket).with_region(&region);
    let mut builder = builder.with_allow_http(is_plain(endpoint.as_deref())?);
    let mut doubts = Vec::new();
    let chain = Chain { sources, profiles: &profiles, builder: &builder, connector: &connector, region, sts };
    if let Some(credentials) = chain.find(&name, &mut doubts)? {
        builder = builder.with_credentials(credentials);
    }
    sources.doubts.extend(doubts);
    if choices.omits_checksum && !dialect.omits_checksum {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(endpoint) = &endpoint {
        builder = builder.with_config(Key::S3Endpoint, endpoint.trim_end_matches('/'));
        let style = sources.variable("AWS_VIRTUAL_HOSTED_STYLE_REQUEST").map(|value| value.to_ascii_lowercase());
        let by_variable = style.as_deref().is_some_and(|value| ["1", "true", "on", "yes", "y"].contains(&value));
        let by_profile = style.is_none() && profile.get("s3.addressing_style").is_some_and(|style| style == "virtual");
        choices.keeps_host = by_profile || by_variable && !names_bucket(endpoint, &sources.bucket);
        if choices.keeps_host && !dialect.keeps_host {
            builder = match virtual_host(endpoint, &sources.bucket) {
                Some(url) => builder.with_config(Key::S3Endpoint, url).with_virtual_hosted_style_request(true),
                None => builder.with_virtual_hosted_style_request(false),
            };
        }
    }
    Ok(Client { choices, ..Client::new(builder.build(), endpoint)? })
}

impl Chain<'_> {
    /// `None` leaves the credentials to `object_store`, which takes those of the instance.
    fn find(&self, name: &str, doubts: &mut Vec<String>) -> Result<Option<AwsCredentialProvider>, String> {
        let variable = |key| self.builder.get_config_value(&key);
        let has = |key| self.profiles.get(name).is_some_and(|profile| profile.contains_key(key));
        let unused_role = |why| has("role_arn").then(|| format!("role_arn of the profile {name:?} is not used: {why}"));
        if let Some(key_id) = variable(Key::AccessKeyId) {
            doubts.extend(unused_role("AWS_ACCESS_KEY_ID takes precedence"));
            return fixed(&key_id, variable(Key::SecretAccessKey), variable(Key::Token)).map(Some);
        }
        if variable(Key::WebIdentityTokenFile).is_some() {
            if variable(Key::RoleArn).is_none() {
                return self
                    .sources
                    .allow_instance("AWS_WEB_IDENTITY_TOKEN_FILE needs AWS_ROLE_ARN; set it")
                    .map(|()| None);
            }
            return self.of_web_identity(self.builder.clone()).map(Some);
        }
        if has("aws_access_key_id") {
            doubts.extend(unused_role("the profile has keys; move them to another one, and name it in source_profile"));
            return self.of_profile(name, 0).map(Some);
        }
        let is_named = self.sources.variable("AWS_PROFILE").is_some();
        if !self.profiles.contains_key(name) || self.sources.instance_credentials && !is_named {
            doubts.extend(unused_role("name the profile in AWS_PROFILE to prefer it to the instance"));
            return self.sources.allow_instance(USUAL).map(|()| None);
        }
        self.of_profile(name, 0).map(Some).or_else(|why| {
            self.sources.allow_instance(&format!("{why}; {USUAL}"))?;
            doubts.push(format!("the credentials of the instance are used, because {why}"));
            Ok(None)
        })
    }

    fn of_profile(&self, name: &str, depth: usize) -> Result<AwsCredentialProvider, String> {
        let profile = self.profiles.get(name).ok_or_else(|| format!("the source_profile {name:?} does not exist"))?;
        let has = |what: &str| Err(format!("the profile {name:?} has {what}"));
        if let Some(key_id) = profile.get("aws_access_key_id") {
            let setting = |name, key| profile.get(name).cloned().or(self.builder.get_config_value(&key));
            let secret = setting("aws_secret_access_key", Key::SecretAccessKey);
            return fixed(key_id, secret, setting("aws_session_token", Key::Token));
        }
        if let Some(key) = UNSUPPORTED.iter().find(|key| profile.contains_key(**key)) {
            return has(&format!("{key}, which is not supported (`aws configure export-credentials` prints its keys)"));
        }
        let Some(role) = profile.get("role_arn") else { return has("neither aws_access_key_id nor role_arn") };
        if let Some(file) = profile.get("web_identity_token_file") {
            let builder = self.builder.clone().with_config(Key::WebIdentityTokenFile, file);
            let builder = builder.with_config(Key::RoleArn, role);
            return self.of_web_identity(builder.with_config(Key::RoleSessionName, session_name(profile)));
        }
        let sts = self.sts.clone()?;
        is_plain(Some(&sts))?;
        let source = match (profile.get("source_profile"), profile.get("credential_source").map(String::as_str)) {
            (Some(_), _) if depth == MOST_ROLES => return has("role_arn, and its source_profile leads in a circle"),
            (Some(source), _) => self.of_profile(source, depth + 1)?,
            (None, Some("Ec2InstanceMetadata" | "EcsContainer")) if self.sources.instance_credentials => {
                provider_of(self.builder.clone())?
            }
            (None, Some(source)) => return has(&format!("role_arn with the credential_source {source}")),
            (None, None) => return has("role_arn, but neither source_profile nor web_identity_token_file"),
        };
        let client = self.sources.token_client("AWS_", self.connector)?;
        Ok(Renewed::new(Role { source, profile: profile.clone(), client, region: self.region.clone(), sts }))
    }

    /// `builder` has the token's file and the role. Left to itself, it would send the token to Amazon.
    fn of_web_identity(&self, builder: AmazonS3Builder) -> Result<AwsCredentialProvider, String> {
        let sts = self.sts.clone()?;
        if is_plain(Some(&sts))? {
            return Err("a web identity needs an AWS_ENDPOINT_URL_STS with https://".to_owned());
        }
        provider_of(builder.with_config(Key::StsEndpoint, sts))
    }
}

#[async_trait]
impl Issuer for Role {
    type Token = AwsCredential;

    fn purpose(&self) -> String {
        format!("assuming the role_arn {}", self.profile["role_arn"])
    }

    async fn issue(&self) -> Result<AwsCredential, tokens::Error> {
        let setting = |key: &str| self.profile.get(key).map_or("", String::as_str);
        let fields = [
            ("Action", "AssumeRole"),
            ("Version", "2011-06-15"),
            ("RoleArn", setting("role_arn")),
            ("RoleSessionName", session_name(&self.profile)),
            ("ExternalId", setting("external_id")),
            ("DurationSeconds", setting("duration_seconds")),
        ];
        let source = self.source.get_credential().await?;
        let mut request = tokens::form(&self.sts, &fields)?;
        AwsAuthorizer::new(&source, "sts", &self.region).try_authorize(&mut request, None)?;
        let answer = tokens::ask(&self.client, request).await?;
        let field = |name| {
            let missing = || format!("{} has answered without {name}", self.sts);
            word(name, element(&answer, name).ok_or_else(missing)?)
        };
        let token = Some(field("SessionToken")?);
        Ok(AwsCredential { key_id: field("AccessKeyId")?, secret_key: field("SecretAccessKey")?, token })
    }
}

/// The sections of both files.
fn profiles(sources: &mut Sources) -> Result<Profiles, String> {
    let mut profiles = Profiles::new();
    for (variable, default) in FILES {
        let named = sources.variables.get(variable).cloned();
        let text = match sources.file(named.as_deref().unwrap_or(default)) {
            // A service may have no home, or no access to it.
            Err(error) if named.is_none() && error.kind != ErrorKind::InvalidData => continue,
            Err(error) if error.kind == ErrorKind::NotFound => continue,
            text => text?,
        };
        sections(&text).into_iter().for_each(|(name, settings)| profiles.entry(name).or_default().extend(settings));
    }
    Ok(profiles)
}

/// The name of the profile to use, and its settings with those of its `services` section.
fn chosen(sources: &mut Sources, profiles: &Profiles) -> (String, Settings) {
    let named = sources.variable("AWS_PROFILE");
    if named.is_none() && sources.variable("AWS_DEFAULT_PROFILE").is_some_and(|name| name != "default") {
        sources.doubts.push("AWS_DEFAULT_PROFILE is ignored: set AWS_PROFILE".to_owned());
    }
    let name = named.clone().unwrap_or_else(|| "default".to_owned());
    let Some(mut profile) = profiles.get(&name).cloned() else {
        let [config, credentials] =
            FILES.map(|(variable, default)| sources.variable(variable).unwrap_or(default.into()));
        let known: Vec<&String> = profiles.keys().filter(|name| !name.contains(' ')).collect();
        let has_keys = ["AWS_ACCESS_KEY_ID", "AWS_ROLE_ARN"].iter().any(|name| sources.variable(name).is_some());
        let is_expected = !known.is_empty() || FILES.iter().any(|(name, _)| sources.variable(name).is_some());
        if named.is_some() || is_expected && !has_keys && !sources.instance_credentials {
            let others = if known.is_empty() { String::new() } else { format!(", only {known:?}") };
            sources
                .doubts
                .push(format!("AWS_PROFILE: there is no profile {name:?} in {config} or {credentials}{others}"));
        }
        return (name, Settings::new());
    };
    if let Some(section) = profile.get("services").map(|name| format!("services {name}")) {
        match profiles.get(&section) {
            Some(services) => {
                profile.extend(services.iter().map(|(key, value)| (format!("services.{key}"), value.clone())))
            }
            None => sources.doubts.push(format!("the section [{section}] of the profile {name:?} does not exist")),
        }
    }
    (name, profile)
}

/// The value of the first of these keys. A later key with another value is a doubt.
fn first_of(profile: &Settings, keys: &[&str], doubts: &mut Vec<String>) -> Option<String> {
    let mut found = keys.iter().filter_map(|key| profile.get_key_value(*key));
    let (used, value) = found.next()?;
    let ignored = found.filter(|(_, other)| *other != value);
    doubts.extend(ignored.map(|(key, _)| format!("{key} of the profile is ignored for S3: {used} takes precedence")));
    Some(value.clone())
}

fn fixed(key_id: &str, secret: Option<String>, token: Option<String>) -> Result<AwsCredentialProvider, String> {
    let key_id = word("AWS_ACCESS_KEY_ID", key_id)?;
    let secret_key = word("AWS_SECRET_ACCESS_KEY", &secret.ok_or("AWS_ACCESS_KEY_ID needs AWS_SECRET_ACCESS_KEY")?)?;
    let token = token.map(|token| word("AWS_SESSION_TOKEN", &token)).transpose()?;
    Ok(Arc::new(StaticCredentialProvider::new(AwsCredential { key_id, secret_key, token })))
}

/// The credentials that `object_store` finds with these settings.
fn provider_of(builder: AmazonS3Builder) -> Result<AwsCredentialProvider, String> {
    Ok(builder.build().map_err(|error| error.to_string())?.credentials().clone())
}

fn session_name(profile: &Settings) -> &str {
    profile.get("role_session_name").map_or("lockstep", String::as_str)
}

/// Whether an endpoint has the bucket in its host name, or has a path, which then leads to the bucket.
fn names_bucket(endpoint: &str, bucket: &str) -> bool {
    let is_first = |host: &str| format!("{host}.").starts_with(&format!("{bucket}."));
    Url::parse(endpoint).is_ok_and(|url| url.path() != "/" || url.domain().is_some_and(is_first))
}

/// `None` if only a path can name the bucket: an IP address has no subdomains, and a certificate's `*` covers no dots.
fn virtual_host(endpoint: &str, bucket: &str) -> Option<String> {
    let mut url = Url::parse(endpoint).ok().filter(|url| url.scheme() == "http" || !bucket.contains('.'))?;
    url.set_host(Some(&format!("{bucket}.{}", url.domain()?))).ok()?;
    Some(url.as_str().trim_end_matches('/').to_owned())
}
