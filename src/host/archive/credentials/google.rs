//! The client for Google Cloud Storage, from the application default credentials (<https://google.aip.dev/auth/4110>).

use std::io::ErrorKind;
use std::path::Path;

use async_trait::async_trait;
use http::header::{AUTHORIZATION, CONTENT_TYPE};
use object_store::ClientConfigKey;
use object_store::client::{HttpClient, HttpConnector, HttpRequestBody};
use object_store::gcp::{GcpCredential, GoogleCloudStorageBuilder, GoogleConfigKey as Key};
use serde_json::{Value, json};

use super::tokens::{self, IssuedToken, Issuer, Renewed, ask, form};
use super::{Client, Sources, is_plain, no_retries, read, word};

const USUAL: &str = "set GOOGLE_APPLICATION_CREDENTIALS to the key file of a service account";
const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const LOGIN_URL: &str = "https://accounts.google.com/o/oauth2/token";

/// The login of a user, or an external account (<https://google.aip.dev/auth/4117>).
struct Account {
    file: Value,
    client: HttpClient,
}

pub(super) fn client(sources: &mut Sources) -> Result<Client, String> {
    let connector = sources.connector("CLOUDSDK_CORE_CUSTOM_CA_CERTS_FILE", None);
    let settings: Vec<(Key, String)> = sources.keys("GOOGLE_")?;
    let setting = |wanted| settings.iter().rfind(|(key, _)| *key == wanted).map(|(_, value)| value.as_str());
    let builder = GoogleCloudStorageBuilder::new().with_http_connector(connector.clone()).with_retry(no_retries());
    // Batches belong to the JSON API, which emulators and proxies may lack.
    let builder = builder.with_disable_bulk_delete(true);
    let others = settings.iter().filter(|(key, _)| *key != Key::ServiceAccount);
    let mut builder = others.fold(builder, |gs, (key, value)| gs.with_config(*key, value));
    if let Some(path) = setting(Key::ServiceAccount) {
        builder = builder.with_service_account_key(sources.file(path)?);
    } else if setting(Key::ServiceAccountKey).or(setting(Key::BearerToken)).is_none()
        && let Some((path, text)) = default_credentials(sources, setting(Key::ApplicationCredentials))?
    {
        let file: Value = serde_json::from_str(&text).map_err(|error| format!("{path} is not JSON: {error}"))?;
        if file["type"] == "service_account" {
            builder = builder.with_service_account_key(text);
        } else {
            let client = connector.connect(&sources.token_options("GOOGLE_")).map_err(|error| error.to_string())?;
            let account = Account { file, client };
            account.check(sources).map_err(|why| format!("{path}: {why}"))?;
            builder = builder.with_credentials(Renewed::new(account));
        }
    }
    // The error of `object_store` would repeat the key.
    if builder.get_config_value(&Key::ServiceAccountKey).is_some_and(|key| key.trim_start().starts_with('"')) {
        return Err("the key of the service account is in quotes; give the JSON object itself".to_owned());
    }
    let endpoint = setting(Key::BaseUrl);
    let builder = builder.with_config(Key::Client(ClientConfigKey::AllowHttp), is_plain(endpoint)?.to_string());
    Client::new(builder.with_bucket_name(&sources.bucket).build(), endpoint.map(str::to_owned))
}

impl Account {
    fn check(&self, sources: &Sources) -> Result<(), String> {
        let needed = match self.text("/type").unwrap_or("") {
            "authorized_user" => ["client_id", "client_secret", "refresh_token"],
            "external_account" => ["audience", "subject_token_type", "token_url"],
            other => return Err(format!("credentials of the type {other:?} are not supported; {USUAL}")),
        };
        if let Some(name) = needed.iter().find(|name| !self.file[**name].is_string()) {
            return Err(format!("the field {name} of this {} is missing", self.field("type")));
        }
        for url in ["/token_uri", "/token_url", "/service_account_impersonation_url", "/credential_source/url"] {
            is_plain(self.text(url))?;
        }
        let has = |name: &str| self.file["credential_source"][name].is_string();
        if self.field("type") == "authorized_user" || has("file") {
            return Ok(());
        }
        if !has("url") || has("environment_id") {
            return Err("the credential_source of an external_account must be a token's file or URL".to_owned());
        }
        // The URL is usually that of a metadata service.
        sources.allow_instance("this external_account gets its token from a URL; name a file in credential_source")
    }

    fn text(&self, pointer: &str) -> Option<&str> {
        self.file.pointer(pointer)?.as_str()
    }

    fn field(&self, name: &str) -> &str {
        self.file[name].as_str().unwrap_or("")
    }

    async fn refresh(&self) -> Result<String, tokens::Error> {
        let [id, secret, token] = ["client_id", "client_secret", "refresh_token"].map(|name| (name, self.field(name)));
        let fields = [("grant_type", "refresh_token"), id, secret, token];
        let request = form(self.text("/token_uri").unwrap_or(LOGIN_URL), &fields)?;
        token_in(&ask(&self.client, request).await?, "access_token")
    }

    /// The token of the other identity provider.
    async fn subject_token(&self) -> Result<String, tokens::Error> {
        let text = match self.text("/credential_source/file") {
            Some(path) => read(Path::new(path)).map_err(String::from)?,
            None => {
                let mut request = http::Request::get(self.text("/credential_source/url").unwrap_or(""));
                for (name, value) in self.file["credential_source"]["headers"].as_object().into_iter().flatten() {
                    request = request.header(name, value.as_str().unwrap_or(""));
                }
                ask(&self.client, request.body(HttpRequestBody::empty())?).await?
            }
        };
        if self.text("/credential_source/format/type") != Some("json") {
            return Ok(text.trim().to_owned());
        }
        token_in(&text, self.text("/credential_source/format/subject_token_field_name").unwrap_or(""))
    }

    async fn exchange(&self) -> Result<String, tokens::Error> {
        let subject = self.subject_token().await?;
        let project = self.text("/workforce_pool_user_project");
        let options = project.map_or_else(String::new, |project| json!({ "userProject": project }).to_string());
        let fields = [
            ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
            ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
            ("scope", SCOPE),
            ("audience", self.field("audience")),
            ("subject_token_type", self.field("subject_token_type")),
            ("subject_token", &subject),
            ("options", &options),
        ];
        let token = token_in(&ask(&self.client, form(self.field("token_url"), &fields)?).await?, "access_token")?;
        let Some(url) = self.text("/service_account_impersonation_url") else { return Ok(token) };
        let request = http::Request::post(url).header(AUTHORIZATION, format!("Bearer {token}"));
        let body = json!({ "scope": [SCOPE] }).to_string();
        let request = request.header(CONTENT_TYPE, "application/json").body(body.into())?;
        token_in(&ask(&self.client, request).await?, "accessToken")
    }
}

#[async_trait]
impl Issuer for Account {
    type Token = GcpCredential;

    fn purpose(&self) -> String {
        format!("getting a token for the {}", self.field("type"))
    }

    async fn issue(&self) -> Result<IssuedToken<GcpCredential>, tokens::Error> {
        let is_user = self.field("type") == "authorized_user";
        let bearer = if is_user { self.refresh().await? } else { self.exchange().await? };
        Ok(IssuedToken { token: GcpCredential { bearer }, expiry: None })
    }
}

/// The path and the text of the file with the credentials. `None` leaves them to the instance.
fn default_credentials(sources: &mut Sources, named: Option<&str>) -> Result<Option<(String, String)>, String> {
    if let Some(path) = named {
        if path.starts_with('{') {
            return Err(format!("{USUAL}; the key itself belongs in GOOGLE_SERVICE_ACCOUNT_KEY"));
        }
        return Ok(Some((path.to_owned(), sources.file(path)?)));
    }
    let moved = sources.variable("CLOUDSDK_CONFIG").filter(|_| !sources.instance_credentials);
    for folder in ["~/.config/gcloud".to_owned()].into_iter().chain(moved) {
        let path = format!("{folder}/application_default_credentials.json");
        match sources.file(&path) {
            Err(error) if error.kind != ErrorKind::InvalidData => {}
            text => return Ok(Some((path, text?))),
        }
    }
    sources.allow_instance(USUAL).map(|()| None)
}

fn token_in(json: &str, field: &str) -> Result<String, tokens::Error> {
    let json: Value = serde_json::from_str(json).unwrap_or_default();
    Ok(word(field, json[field].as_str().ok_or_else(|| format!("expected JSON with the field {field:?}"))?)?)
}
