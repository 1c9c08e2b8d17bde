//! The client for S3, from AWS's variables and profiles. A variable takes precedence over a profile.

use std::collections::BTreeMap;
use std::io::ErrorKind;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key, Checksum};
use url::Url;

use super::aws_library::{Chain, domain_of};
use super::syntax::{Settings, sections};
use super::tokens::Renewed;
use super::{Client, Dialect, Sources, check_label, is_plain, no_retries};

const USUAL: &str = "set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, put them into ~/.aws/credentials";
const FILES: [(&str, &str); 2] =
    [("AWS_CONFIG_FILE", "~/.aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", "~/.aws/credentials")];
/// Keys of a profile, by precedence. AWS's tools prefer the `services` section, which would move existing archives.
const S3_ENDPOINTS: [&str; 4] = ["s3api.endpoint_url", "s3.endpoint_url", "endpoint_url", "services.s3.endpoint_url"];
const REGIONS: [&str; 3] = ["s3api.region", "s3.region", "region"];
/// Switches for the host of S3. Each is a key of a profile, and has a variable.
const HOST_SWITCHES: [&str; 3] = ["use_fips_endpoint", "use_dualstack_endpoint", "ignore_configured_endpoint_urls"];

pub(super) type Profiles = BTreeMap<String, Settings>;

pub(super) fn client(sources: &mut Sources, dialect: Dialect) -> Result<Client, String> {
    let profiles = profiles(sources)?;
    let (name, profile) = chosen(sources, &profiles);
    let connector = sources.connector("AWS_CA_BUNDLE", profile.get("ca_bundle"));
    let builder = AmazonS3Builder::new().with_http_connector(connector.clone()).with_retry(no_retries());
    let builder = sources.keys("AWS_")?.into_iter().fold(builder, |s3, (key, value)| s3.with_config(key, value));
    let variable = |key| builder.get_config_value(&key);
    let mut in_profile = |keys: &[&str]| first_of(&profile, keys, &mut sources.doubts);
    let region = variable(Key::Region).or_else(|| in_profile(&REGIONS)).unwrap_or_else(|| "us-east-1".to_owned());
    check_label("AWS_REGION", &region)?;
    let endpoint = variable(Key::S3Endpoint).or(variable(Key::Endpoint)).or_else(|| in_profile(&S3_ENDPOINTS));
    let variable_of = |key: &str| format!("AWS_{}", key.to_uppercase());
    let is_on = |key: &&str| {
        let value = sources.variable(&variable_of(key)).or(profile.get(*key).cloned());
        value.is_some_and(|value| value.eq_ignore_ascii_case("true"))
    };
    let [is_fips, is_dual_stack, _] = HOST_SWITCHES.map(|key| endpoint.is_none() && is_on(&key));
    let ignored =
        HOST_SWITCHES.into_iter().find(is_on).filter(|_| endpoint.is_some() && variable(Key::S3Endpoint).is_none());
    let doubt = |key| format!("{} or {key} is ignored for S3, because an endpoint is configured", variable_of(key));
    sources.doubts.extend(ignored.map(doubt));
    let endpoint = endpoint.or_else(|| amazon_endpoint(&region, is_fips, is_dual_stack));
    let mut choices = Dialect { omits_checksum: variable(Key::Checksum).is_none(), keeps_host: false };

    let is_plain = is_plain(endpoint.as_deref())?;
    let names_instance = profiles.values().any(|profile| profile.contains_key("credential_source"));
    let chain = Chain::new(sources, profiles, (name, &profile), &region, variable(Key::Endpoint), &connector)?;
    if let Err(why) = chain.check() {
        if !chain.has_web_identity() {
            sources.allow_instance(&if why.is_empty() { USUAL.to_owned() } else { format!("{why}; {USUAL}") })?;
        }
        let source = if chain.has_web_identity() { "web identity" } else { "instance" };
        let is_intended = names_instance && !chain.has_web_identity();
        let is_unexpected = !why.is_empty() && !is_intended && sources.variable("AWS_PROFILE").is_some();
        sources.doubts.extend(is_unexpected.then(|| format!("the credentials of the {source} are used; {why}")));
    }
    let builder = builder.with_bucket_name(&sources.bucket).with_region(&region);
    let mut builder = builder.with_allow_http(is_plain).with_credentials(Renewed::new(chain));
    if choices.omits_checksum && !dialect.omits_checksum {
        builder = builder.with_checksum_algorithm(Checksum::SHA256);
    }
    if let Some(endpoint) = &endpoint {
        builder = builder.with_config(Key::S3Endpoint, endpoint.trim_end_matches('/'));
        let style = sources.variable("AWS_VIRTUAL_HOSTED_STYLE_REQUEST").map(|value| value.to_ascii_lowercase());
        let by_variable = style.as_deref().is_some_and(|value| ["1", "true", "on", "yes", "y"].contains(&value));
        let by_profile = style.is_none() && profile.get("s3.addressing_style").is_some_and(|style| style == "virtual");
        // Amazon's hosts for FIPS serve only virtual hosts.
        choices.keeps_host = is_fips || by_profile || by_variable && !names_bucket(endpoint, &sources.bucket);
        if choices.keeps_host && !dialect.keeps_host {
            builder = match virtual_host(endpoint, &sources.bucket) {
                Some(url) => builder.with_config(Key::S3Endpoint, url).with_virtual_hosted_style_request(true),
                None => builder.with_virtual_hosted_style_request(false),
            };
        }
    }
    Ok(Client { choices, ..Client::new(builder.build(), endpoint)? })
}

/// Amazon's endpoint for a region. `None` if it is the one that `object_store` chooses.
fn amazon_endpoint(region: &str, is_fips: bool, is_dual_stack: bool) -> Option<String> {
    let fips = if is_fips { "-fips" } else { "" };
    let dual_stack = if is_dual_stack { ".dualstack" } else { "" };
    let domain = domain_of(region).unwrap_or_else(|| "amazonaws.com".to_owned());
    let is_usual = !is_fips && !is_dual_stack && domain == "amazonaws.com";
    (!is_usual).then(|| format!("https://s3{fips}{dual_stack}.{region}.{domain}"))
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
