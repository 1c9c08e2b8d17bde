//! The client for Azure, from the variables of `object_store`, or else the variables and the file of `az`.

use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};

use super::syntax::{Settings, connection_string, sections};
use super::{Client, Sources, check_label, is_plain, no_retries};

const USUAL: &str = "set AZURE_STORAGE_ACCOUNT and AZURE_STORAGE_KEY, set AZURE_STORAGE_CONNECTION_STRING";
/// The kinds of credentials, by precedence.
const KINDS: [(Key, &str); 5] = [
    (Key::Token, "bearer_token"),
    (Key::AccessKey, "access_key"),
    (Key::FederatedTokenFile, "workload_identity"),
    (Key::ClientSecret, "client_secret"),
    (Key::SasKey, "sas_token"),
];
/// Each setting with its name in the section `[storage]` or after `AZURE_STORAGE_`, and in a connection string.
const NAMES: [(Key, &str, &str); 4] = [
    (Key::AccountName, "account", "accountname"),
    (Key::Endpoint, "service_endpoint", "blobendpoint"),
    (Key::AccessKey, "key", "accountkey"),
    (Key::SasKey, "sas_token", "sharedaccesssignature"),
];

pub(super) fn client(sources: &mut Sources) -> Result<Client, String> {
    let builder = MicrosoftAzureBuilder::new().with_http_connector(sources.connector("REQUESTS_CA_BUNDLE", None));
    let mut builder = sources.keys("AZURE_")?.into_iter().fold(builder, |az, (key, value)| az.with_config(key, value));
    let is_emulator = sources.variable("AZURE_STORAGE_USE_EMULATOR").is_some();
    let has_account = |az: &MicrosoftAzureBuilder| is_emulator || az.get_config_value(&Key::AccountName).is_some();
    let by_instance = sources.instance_credentials;
    let is_complete = |az: &MicrosoftAzureBuilder| has_account(az) && (by_instance || kind(az).is_some());
    if !is_complete(&builder) {
        let of_az =
            |name: &String| Some((name.strip_prefix("AZURE_STORAGE_")?.to_lowercase(), sources.variable(name)?));
        builder = complete(builder, &sources.variables.keys().filter_map(of_az).collect())?;
    }
    if !is_complete(&builder) {
        let folder = sources.variable("AZURE_CONFIG_DIR");
        match sources.file(&format!("{}/config", folder.as_deref().unwrap_or("~/.azure"))) {
            Ok(text) => builder = complete(builder, &sections(&text).remove("storage").unwrap_or_default())?,
            Err(error) => sources.doubts.extend(folder.map(|_| error.text)),
        }
    }
    let kind = kind(&builder);
    if kind.is_none() {
        sources.allow_instance(USUAL)?;
    }
    if !has_account(&builder) {
        return Err("set AZURE_STORAGE_ACCOUNT to the name of the storage account".to_owned());
    }
    let [account, endpoint] = [Key::AccountName, Key::Endpoint].map(|key| builder.get_config_value(&key));
    check_label("the name of the storage account", account.as_deref().unwrap_or(""))?;
    if let Some(endpoint) = &endpoint {
        builder = builder.with_endpoint(endpoint.trim_end_matches('/').to_owned());
    }
    // With a named kind, incomplete credentials are an error, and no reason to fall back to the instance.
    let builder = builder.with_config(Key::CredentialType, kind.unwrap_or("managed_identity"));
    let builder = builder.with_allow_http(is_plain(endpoint.as_deref())?).with_retry(no_retries());
    Client::new(builder.with_container_name(&sources.bucket).build(), endpoint.or(account))
}

fn kind(builder: &MicrosoftAzureBuilder) -> Option<&'static str> {
    KINDS.into_iter().find(|(key, _)| builder.get_config_value(key).is_some()).map(|(_, kind)| kind)
}

/// Adds what is not set yet from the settings of `az`, unless these are for another account.
fn complete(mut builder: MicrosoftAzureBuilder, settings: &Settings) -> Result<MicrosoftAzureBuilder, String> {
    let connection = settings.get("connection_string").map(|text| connection(text)).transpose()?;
    let values = NAMES.map(|(key, name, field)| match &connection {
        Some(fields) => (key, fields.get(field)),
        None => (key, settings.get(name)),
    });
    let [(_, account), ..] = values;
    if builder.get_config_value(&Key::AccountName).zip(account).is_some_and(|(ours, other)| ours != *other) {
        return Ok(builder);
    }
    let has_secret = [Key::AccessKey, Key::SasKey].iter().any(|key| builder.get_config_value(key).is_some());
    for (key, value) in values {
        let is_set = builder.get_config_value(&key).is_some() || has_secret && key == Key::AccessKey;
        if let Some(value) = value.filter(|_| !is_set) {
            builder = builder.with_config(key, value);
        }
    }
    Ok(builder)
}

/// The fields of a connection string. Of account and endpoint, each follows from the other.
fn connection(text: &str) -> Result<Settings, String> {
    let mut fields = connection_string(text);
    let field = |name: &str| fields.get(name).map(String::as_str);
    let in_endpoint = || {
        let url = url::Url::parse(field("blobendpoint")?).ok()?;
        let in_path = url.path_segments()?.find(|segment| !segment.is_empty());
        in_path.or(url.host_str()?.split('.').next()).map(str::to_owned)
    };
    let account = field("accountname").map(str::to_owned).or_else(in_endpoint);
    let account = account.ok_or("the connection string needs AccountName, or a URL as BlobEndpoint")?;
    let scheme = field("defaultendpointsprotocol").unwrap_or("https");
    let endpoint = format!("{scheme}://{account}.blob.{}", field("endpointsuffix").unwrap_or("core.windows.net"));
    fields.entry("blobendpoint".to_owned()).or_insert(endpoint);
    fields.insert("accountname".to_owned(), account);
    Ok(fields)
}
