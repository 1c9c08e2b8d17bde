//! The variables and files of the clouds' own tools. The mock plays the store, and the services that issue tokens.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;

use lockstep_core::ports::bucket::Bucket;
use lockstep_host::archive::credentials::syntax::{Settings, connection_string, sections};
use lockstep_host::archive::{Archive, Options};
use lockstep_host::text::time;
use parking_lot::Mutex;
use proptest::prelude::*;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use serde_json::json;

use super::answers::assert_fails;
use super::mock::{Answer, MockS3, Request};
use crate::util::certificates::Authority;
use crate::util::soak;
use crate::util::wait::eventually;

const NO_KEYS: &str = "AWS_ACCESS_KEY_ID= AWS_SECRET_ACCESS_KEY=";
const NO_ENDPOINT: &str = "AWS_ENDPOINT_URL= AWS_ENDPOINT_URL_S3=";
const AWS_CREDENTIALS: &str = "\
[default]\naws_access_key_id = usual\naws_secret_access_key = secret
[colon] # a comment\n  AWS_ACCESS_KEY_ID: colon # a comment\n  aws_secret_access_key:\"se=cret\"
[blank]\naws_access_key_id = a b\naws_secret_access_key = secret
[half]\naws_access_key_id = half";
const AWS_CONFIG: &str = "\
[profile colon]\nregion = north-1
[profile role]\nrole_arn = arn:aws:iam::1:role/a\nsource_profile = colon\nexternal_id = 7
[profile chain]\nrole_arn = b\nsource_profile = role
[profile denied]\nrole_arn = denied\nsource_profile = colon
[profile circle]\nrole_arn = a\nsource_profile = circle
[profile orphan]\nrole_arn = a\nsource_profile = none
[profile instance]\nrole_arn = a\ncredential_source = Ec2InstanceMetadata
[profile container]\nrole_arn = a\ncredential_source = EcsContainer
[profile odd one]\nodd key = a\ns3 =\n  odd key = b
[profile büro (2)]\naws_access_key_id = odd\naws_secret_access_key = a\ncredential_process = b\nsso_session = c\nfoo.=1
[profile of-odd]\nrole_arn = a\nsource_profile = büro (2)
[a #b]\naws_session_token # expires 12:00
[profile sourceless]\nrole_arn = a\naws_access_key_id = own\naws_secret_access_key = a
[profile mfa]\nrole_arn = a\nsource_profile = colon\nmfa_serial = b
[profile sso]\nsso_session = a
[profile web]\nrole_arn = a\nweb_identity_token_file = $HOME/token\nca_bundle = ~/ca.pem
[profile local]\nservices = mine
[profile both]\nservices = mine\nendpoint_url = http://localhost
[profile plugin]\ns3api =\n  endpoint_url = $MOCK\n  region = east-1
[services mine]\ns3 =\n  endpoint_url = $MOCK\nsts =\n  endpoint_url = $MOCK/wrong
[profile nested]\ns3 =\n  endpoint_url = http://localhost\n  addressing_style = virtual\nregion = south-1";
const AWS_CONTAINER: &str =
    r#"{"AccessKeyId": "task", "SecretAccessKey": "a", "Token": "b", "Expiration": "2100-01-01T00:00:00Z"}"#;
const STS_DENIAL: &str = "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>";
const WEB_IDENTITY: &str = "AWS_WEB_IDENTITY_TOKEN_FILE=$HOME/token AWS_ROLE_ARN=a";
const GOOGLE_USER: &str = r#"{"type": "authorized_user", "client_id": "a", "client_secret": "b",
    "refresh_token": "$KEY", "token_uri": "$MOCK/token"}"#;
const GOOGLE_EXTERNAL: &str = r#"{"type": "external_account", "audience": "a", "subject_token_type": "jwt",
    "token_url": "$MOCK/token", "credential_source": $SOURCE}"#;

/// A home directory, and a mock.
struct Machine {
    mock: MockS3,
    home: tempfile::TempDir,
}

impl Machine {
    fn new(mock: MockS3) -> Machine {
        mock.hook(|request| serve(request));
        let machine = Machine { mock, home: tempfile::tempdir().expect("a folder") };
        machine.write(".aws/credentials", AWS_CREDENTIALS);
        machine.write(".aws/config", AWS_CONFIG);
        fs::write(machine.home.path().join("token"), "subject").expect("a file");
        machine
    }

    fn expand(&self, text: &str) -> String {
        text.replace("$HOME", self.home.path().to_str().expect("text")).replace("$MOCK", &self.mock.endpoint)
    }

    /// Writes a file as Windows does: in UTF-16, with CRLF.
    fn write(&self, name: &str, text: &str) {
        let (path, text) = (self.home.path().join(name), format!("\u{feff}{}", self.expand(text)));
        fs::create_dir_all(path.parent().expect("a folder")).expect("a folder");
        let bytes: Vec<u8> = text.replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(path, bytes).expect("a file");
    }

    fn open(&self, scheme: &str, variables: &str) -> Result<Archive, String> {
        self.mock.open(scheme, &self.expand(&format!("HOME=$HOME {variables}")))
    }

    /// Each case has variables, and a part of the last request of an upload, or of the error.
    #[track_caller]
    fn check(&self, scheme: &str, common: &str, cases: &[(&str, Result<&str, &str>)]) {
        for (variables, expected) in cases {
            self.mock.objects().clear();
            let found = self.open(scheme, &format!("{common} {variables}")).and_then(|archive| {
                archive.create("a", b"", b"").map_err(|error| error.to_string())?;
                assert!(self.mock.objects().contains_key("etcd/a"), "{variables}");
                Ok(format!("{:?}", self.mock.take_requests().pop()))
            });
            match (&found, expected) {
                (Ok(text), Ok(part)) | (Err(text), Err(part)) if text.contains(part) => {}
                _ => panic!("{variables}: expected {expected:?}, found {found:?}"),
            }
        }
    }
}

/// Each token tells what it was issued for.
fn serve(request: &Request) -> Answer {
    let form: Settings = url::form_urlencoded::parse(&request.body).into_owned().chain(request.query.clone()).collect();
    let field = |name: &str| form.get(name).map_or("", String::as_str);
    let caller = request.header("authorization").split('/').next().and_then(|text| text.rsplit(['=', ' ']).next());
    let given = ["ExternalId", "WebIdentityToken", "subject_token", "refresh_token"].map(field).concat();
    let token = format!("for-{}{given}", caller.unwrap_or(""));
    let text = match (request.bucket.as_str(), field("Action")) {
        _ if field("RoleArn") == "denied" => return Answer::Text(403, STS_DENIAL.to_owned()),
        ("token", _) => format!(r#"{{"access_token": "{token}"}}"#),
        ("impersonate", _) => format!(r#"{{"accessToken": "{token}"}}"#),
        (_, "") => return Answer::Serve,
        (_, action) => format!(
            "<{action}Response><{action}Result><Credentials><AccessKeyId>{token}</AccessKeyId>\
             <SecretAccessKey>a</SecretAccessKey><SessionToken>b</SessionToken>\
             <Expiration>2100-01-01T00:00:00Z</Expiration></Credentials></{action}Result></{action}Response>"
        ),
    };
    Answer::Text(200, text)
}

#[test]
fn profiles_of_aws_work_or_are_refused_with_their_cause() {
    let cases = [
        ("AWS_PROFILE=", Ok("=usual/")),
        ("AWS_PROFILE=colon", Ok("=colon/")),
        ("AWS_PROFILE=colon", Ok("/north-1/")),
        ("AWS_PROFILE=colon AWS_DEFAULT_REGION=west-1", Ok("/west-1/")),
        ("AWS_PROFILE=role", Ok("=for-colon7/")),
        ("AWS_PROFILE=chain", Ok("=for-for-colon7/")),
        ("AWS_PROFILE=typo AWS_CA_BUNDLE=$HOME/none AWS_ACCESS_KEY_ID=a\n AWS_SECRET_ACCESS_KEY=b", Ok("=a/")),
        ("AWS_PROFILE=typo", Err("AWS_PROFILE: there is no profile \"typo\" in ~/.aws/config")),
        ("AWS_PROFILE=denied", Err("assuming the role_arn denied: ")),
        ("AWS_PROFILE=denied", Err("AccessDenied")),
        ("AWS_PROFILE=circle", Err("leads to no keys")),
        ("AWS_PROFILE=orphan", Err("source profile none")),
        ("AWS_PROFILE=sso", Err("sso_session, which is not supported")),
        ("AWS_PROFILE=of-odd", Ok("=for-odd/")),
        ("AWS_PROFILE=sourceless", Ok("=own/")),
        ("AWS_PROFILE=mfa", Err("mfa_serial, which is not supported")),
        ("AWS_PROFILE=role AWS_USE_FIPS_ENDPOINT=true AWS_ENDPOINT_URL_STS=$MOCK", Ok("=for-colon7/")),
        ("AWS_PROFILE=blank", Err("AWS_ACCESS_KEY_ID has a blank")),
        ("AWS_PROFILE=half", Err("aws_secret_access_key")),
        ("AWS_ACCESS_KEY_ID=a", Err("needs AWS_SECRET_ACCESS_KEY")),
        ("AWS_WEB_IDENTITY_TOKEN_FILE=$HOME/token", Err("needs AWS_ROLE_ARN")),
        // The token is for the store's own endpoint, which has no TLS here. It must not go to Amazon instead.
        (&format!("HOME=$HOME/none {WEB_IDENTITY}"), Err("AWS_ENDPOINT_URL_STS with https://")),
        (&format!("HOME=$HOME/none {WEB_IDENTITY} AWS_USE_FIPS_ENDPOINT=true"), Err("FIPS and custom endpoint")),
        (&format!("AWS_PROFILE=role {WEB_IDENTITY}"), Ok("=for-colon7/")),
        (&format!("AWS_PROFILE=mfa {WEB_IDENTITY}"), Err("the credentials of the web identity are used")),
        ("HOME=$HOME/none AWS_ROLE_ARN=a", Err("no credentials")),
    ];
    Machine::new(MockS3::start()).check("s3", NO_KEYS, &cases);
}

#[test]
fn the_instance_of_aws_is_asked_only_by_choice() {
    let machine = Machine::new(MockS3::start());
    machine.mock.hook(|request| match request.bucket.as_str() {
        "container" => Answer::Text(200, AWS_CONTAINER.to_owned()),
        _ => serve(request),
    });
    let variables = format!("{NO_KEYS} AWS_CONTAINER_CREDENTIALS_FULL_URI=$MOCK/container");
    for profile in ["HOME=$HOME/none", "AWS_PROFILE=instance", "AWS_PROFILE=container", "AWS_PROFILE=local"] {
        machine.check("s3", &variables, &[(profile, Err("to use those of the cloud instance"))]);
    }
    assert!(machine.mock.take_requests().is_empty());
    let options = || Options { instance_credentials: true, ..Options::default() };
    for (profile, key) in [("", "=task/"), ("HOME=$HOME AWS_PROFILE=container", "=for-task/")] {
        let archive = machine.mock.open_with("s3", &machine.expand(&format!("{variables} {profile}")), options());
        archive.expect("a client").list("", "", 1).expect("a list");
        assert!(format!("{:?}", machine.mock.take_requests().pop()).contains(key), "{profile}");
    }
}

#[test]
fn a_passing_error_of_the_instance_is_repeated_and_its_silence_is_named() {
    let mock = MockS3::start();
    let list = || {
        let archive = mock.open_with("s3", NO_KEYS, Options { instance_credentials: true, ..Options::default() });
        archive.expect("a client").list("", "", 1)
    };
    // Only a second request meets the final refusal.
    let errors = Mutex::new(vec![Answer::Text(503, String::new())]);
    mock.hook(move |_| errors.lock().pop().unwrap_or(Answer::Text(403, String::new())));
    assert_fails(list(), "request forbidden");
    mock.hook(|_| Answer::Silence);
    assert_fails(list(), "Ec2InstanceMetadata");
}

#[test]
fn no_request_waits_for_the_renewal_of_a_token() {
    let machine = Machine::new(MockS3::start());
    let (is_renewing, may_renew) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicBool::new(false)));
    let (renewing, allowed, issued) = (is_renewing.clone(), may_renew.clone(), AtomicBool::new(false));
    machine.mock.hook(move |request| match serve(request) {
        Answer::Text(200, text) if !issued.swap(true, Relaxed) => {
            Answer::Text(200, text.replace("2100-01-01T00:00:00Z", &time::show(time::unix_ms() + 3_000)))
        }
        Answer::Text(200, text) => {
            renewing.store(true, Relaxed);
            eventually("a request has passed", || allowed.load(Relaxed));
            Answer::Text(200, text.replace("for-colon7", "renewed"))
        }
        other => other,
    });
    let archive = machine.open("s3", &format!("{NO_KEYS} AWS_PROFILE=role")).expect("a client");
    let last_request = || {
        archive.list("", "", 1).expect("a list");
        format!("{:?}", machine.mock.take_requests().iter().rfind(|request| request.bucket == "backups"))
    };
    eventually("a renewal", || last_request().contains("=for-colon7/") && is_renewing.load(Relaxed));
    assert!(last_request().contains("=for-colon7/"));
    may_renew.store(true, Relaxed);
    eventually("the new token", || last_request().contains("=renewed/"));
}

#[test]
fn requests_go_to_the_endpoint_and_name_the_bucket_once() {
    let machine = Machine::new(MockS3::start());
    let cases = [
        ("AWS_PROFILE=local", Ok("127.0.0.1")),
        ("AWS_PROFILE=both", Ok("\"localhost\"")),
        ("AWS_PROFILE=plugin", Ok("/east-1/")),
        ("AWS_PROFILE=nested", Ok("\"backups.localhost\"")),
        ("AWS_PROFILE=nested", Ok("/south-1/")),
        ("AWS_PROFILE=nested AWS_ENDPOINT_URL=$MOCK/", Ok("127.0.0.1")),
        ("AWS_ENDPOINT_URL=localhost:9000", Err("is no URL")),
        // The mock is also the proxy, and leads to no other host.
        ("AWS_USE_FIPS_ENDPOINT=true", Err("https://backups.s3-fips.us-east-1.amazonaws.com/etcd/a")),
        ("AWS_USE_DUALSTACK_ENDPOINT=true", Err("https://s3.dualstack.us-east-1.amazonaws.com/backups/etcd/a")),
    ];
    machine.check("s3", NO_ENDPOINT, &cases);
    machine.mock.hook(|request| {
        match request.header("host") {
            "alias.localhost" => request.bucket = "backups".to_owned(),
            "backups.alias.localhost" => return Answer::Text(404, String::new()),
            _ => {}
        }
        Answer::Serve
    });
    let cases = [
        ("AWS_ENDPOINT_URL_S3=http://localhost", Ok("\"backups.localhost\"")),
        ("AWS_ENDPOINT_URL_S3=http://backups.localhost", Ok("\"backups.localhost\"")),
        ("AWS_ENDPOINT_URL_S3=http://alias.localhost", Ok("\"alias.localhost\"")),
        ("AWS_ENDPOINT_URL_S3=$MOCK", Ok("127.0.0.1")),
        ("AWS_ENDPOINT_URL_S3=$MOCK/backups", Ok("127.0.0.1")),
    ];
    machine.check("s3", "AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true", &cases);
    machine.mock.fail(usize::MAX, Answer::Text(404, String::new()), |request| request.header("host") != "localhost");
    machine.check("s3", NO_ENDPOINT, &[("AWS_PROFILE=nested", Ok("\"localhost\""))]);
}

#[test]
fn no_error_repeats_a_misplaced_secret() {
    let machine = Machine::new(MockS3::start());
    machine.mock.hook(|_| Answer::Cut);
    let token =
        format!("{NO_KEYS} HOME=$HOME/none AWS_ROLE_ARN=a AWS_WEB_IDENTITY_TOKEN_FILE={}", "hidden".repeat(200));
    for (scheme, variables) in [
        ("s3", "AWS_ENDPOINT_URL_S3=http://user:hidden@localhost"),
        ("s3", "AWS_ENDPOINT_URL_S3=user:hidden@localhost"),
        ("s3", &format!("AWS_ENDPOINT_URL_STS=$MOCK {token}")),
        ("s3", &format!("{NO_KEYS} AWS_PROFILE=a AWS_SHARED_CREDENTIALS_FILE=[a]\naws_secret_access_key=hidden")),
        ("gs", r#"GOOGLE_SERVICE_ACCOUNT={"private_key":"hidden"}"#),
        ("gs", r#"GOOGLE_APPLICATION_CREDENTIALS='{"private_key":"hidden"}'"#),
        ("gs", r#"GOOGLE_SERVICE_ACCOUNT_KEY="{\"private_key\":\"hidden\"}""#),
        ("az", "AZURE_STORAGE_ACCOUNT=a AZURE_STORAGE_KEY=YQ== AZURE_STORAGE_ENDPOINT=localhost?sig=hidden"),
    ] {
        let list = |archive: Archive| archive.list("", "", 1).map_err(|error| error.to_string());
        let error = machine.open(scheme, variables).and_then(list).expect_err(variables);
        assert!(!error.contains("hidden"), "{error}");
    }
}

#[test]
fn a_private_ca_is_trusted() {
    let authority = Authority::new();
    let files = authority.issue("s3", &["127.0.0.1"]);
    let chain = vec![CertificateDer::from_pem_file(&files.cert_file).expect("a certificate")];
    let key = PrivateKeyDer::from_pem_file(&files.key_file).expect("a key");
    let tls = rustls::ServerConfig::builder_with_provider(rustls::crypto::aws_lc_rs::default_provider().into());
    let tls = tls.with_safe_default_protocol_versions().expect("TLS");
    let tls = tls.with_no_client_auth().with_single_cert(chain, key).expect("a pair");
    let machine = Machine::new(MockS3::start_with(Some(Arc::new(tls))));
    machine.write("ca.pem", &(Authority::new().ca.pem() + &authority.ca.pem()));
    let cases = [
        ("", Err("name the CA's file")),
        ("AWS_CA_BUNDLE=$HOME/token", Err("is not a file of certificates")),
        ("AWS_CA_BUNDLE=$HOME/ca.pem", Ok("=usual/")),
        ("AWS_CA_BUNDLE=$HOME/ca.pem AWS_PROFILE=role", Ok("=for-colon7/")),
        ("AWS_PROFILE=web", Ok("=for-subject/")),
        (&format!("HOME=$HOME/none AWS_CA_BUNDLE=$HOME/ca.pem {WEB_IDENTITY}"), Ok("=for-subject/")),
        ("HOME=$HOME/none AWS_WEB_IDENTITY_TOKEN_FILE=$HOME/none AWS_ROLE_ARN=a", Err("file of a web identity")),
    ];
    machine.check("s3", NO_KEYS, &cases);
    machine.check("gs", "GOOGLE_BEARER_TOKEN=a", &[("CLOUDSDK_CORE_CUSTOM_CA_CERTS_FILE=$HOME/ca.pem", Ok(""))]);
    machine.check(
        "az",
        "AZURE_STORAGE_ACCOUNT=a AZURE_STORAGE_KEY=YQ==",
        &[("REQUESTS_CA_BUNDLE=$HOME/ca.pem", Ok(""))],
    );
}

#[test]
fn files_of_google_work_or_are_refused_with_their_cause() {
    let machine = Machine::new(MockS3::start());
    machine.check("gs", "", &[("", Err("no credentials"))]);
    machine.write("token.json", r#"{"id": "field"}"#);
    let external = |source| GOOGLE_EXTERNAL.replace("$SOURCE", source);
    let in_json = r#"{"file": "$HOME/token.json", "format": {"type": "json", "subject_token_field_name": "id"}}"#;
    let impersonated = r#"{"file": "$HOME/token"}, "service_account_impersonation_url": "$MOCK/impersonate""#;
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).expect("a key").serialize_pem();
    let account = json!({"type": "service_account", "client_email": "a@b", "private_key_id": "1", "private_key": key});
    for (file, expected) in [
        (account.to_string(), Ok("Bearer ey")),
        (GOOGLE_USER.replace("$KEY", "login"), Ok("Bearer for-login")),
        (external(r#"{"file": "$HOME/token"}"#), Ok("Bearer for-subject")),
        (external(in_json), Ok("Bearer for-field")),
        (external(impersonated), Ok("Bearer for-for-subject")),
        (external(r#"{"file": "$HOME/none"}"#), Err("none: no such file")),
        (external(r#"{"url": "$MOCK/token"}"#), Err("those of the cloud instance")),
        (external(r#"{"executable": {}}"#), Err("must be a token's file or URL")),
        (r#"{"type": "external_account"}"#.to_owned(), Err("the field audience")),
        (r#"{"type": "other"}"#.to_owned(), Err("\"other\" are not supported")),
        ("{".to_owned(), Err("is not JSON")),
    ] {
        machine.write(".config/gcloud/application_default_credentials.json", &file);
        machine.check("gs", "", &[("", expected)]);
    }
}

#[test]
fn variables_of_azure_work_or_are_refused_with_their_cause() {
    let machine = Machine::new(MockS3::start());
    machine.write(".azure/config", "[storage]\naccount = filed\nkey = YQ==");
    let cases = [
        ("", Ok("SharedKey filed:")),
        ("AZURE_STORAGE_ACCOUNT=a AZURE_STORAGE_KEY=YQ==", Ok("SharedKey a:")),
        ("AZURE_STORAGE_ACCOUNT=a AZURE_STORAGE_ACCOUNT_NAME=b AZURE_STORAGE_ACCOUNT_KEY=YQ==", Ok("SharedKey b:")),
        ("AZURE_STORAGE_SAS_TOKEN=?sig=signed", Ok("signed")),
        ("AZURE_STORAGE_CONNECTION_STRING=AccountName=c;AccountKey=YQ==;", Ok("SharedKey c:")),
        ("AZURE_STORAGE_CONNECTION_STRING=BlobEndpoint=$MOCK;SharedAccessSignature=sv=1&sig=signed", Ok("signed")),
        ("AZURE_STORAGE_CONNECTION_STRING=AccountKey=YQ==", Err("needs AccountName")),
        ("AZURE_STORAGE_ACCOUNT=a AZURE_CLIENT_ID=b", Err("no credentials")),
        ("AZURE_STORAGE_KEY=YQ== HOME=$HOME/none", Err("set AZURE_STORAGE_ACCOUNT to")),
    ];
    machine.check("az", "", &cases);
}

#[test]
fn changed_files_are_used_without_a_restart() {
    let aws = "[default]\naws_access_key_id = $KEY\naws_secret_access_key = a";
    for (scheme, variables, file, text) in [
        ("s3", NO_KEYS, ".aws/credentials", aws),
        ("gs", "GOOGLE_APPLICATION_CREDENTIALS=$HOME/key", "key", GOOGLE_USER),
        ("gs", "GOOGLE_APPLICATION_CREDENTIALS=$HOME/external", "token", "$KEY"),
        ("az", "", ".azure/config", "[storage]\naccount = a\nsas_token = sig=$KEY"),
    ] {
        let machine = Machine::new(MockS3::start());
        machine.write("external", &GOOGLE_EXTERNAL.replace("$SOURCE", r#"{"file": "$HOME/token"}"#));
        let demand = |key: &'static str| {
            let is_valid = move |request: &Request| request.method == "POST" || format!("{request:?}").contains(key);
            machine
                .mock
                .hook(move |request| if is_valid(request) { serve(request) } else { Answer::Refuse(401, "No") });
        };
        machine.write(file, &text.replace("$KEY", "first-key"));
        let archive = machine.open(scheme, variables).expect("a client");
        archive.create("a", b"", b"").expect("an upload");
        demand("second-key");
        machine.write(file, "");
        assert_fails(archive.get("a"), if file == "token" { "401" } else { "the changed credentials are not used" });
        machine.write(file, &text.replace("$KEY", "second-key"));
        archive.get("a").expect(file);
        if scheme == "s3" {
            demand("-key");
            machine.write(file, &text.replace("$KEY", "third-key"));
            eventually("the new key is used before the old one fails", || {
                archive.get("a").is_ok() && format!("{:?}", machine.mock.take_requests()).contains("third-key")
            });
        }
    }
}

#[test]
fn a_changed_file_does_not_move_the_archive() {
    let machine = Machine::new(MockS3::start());
    let archive = machine.open("s3", &format!("{NO_ENDPOINT} AWS_PROFILE=local")).expect("a client");
    machine.write(".aws/config", "[profile local]\nendpoint_url = $MOCK/wrong");
    machine.mock.fail(1, Answer::Refuse(503, "SlowDown"), |_| true);
    archive.create("a", b"", b"").expect("an upload");
}

proptest! {
    #![proptest_config(soak::property(128, 42))]

    #[test]
    fn settings_are_read_as_they_were_written(
        settings in prop::collection::btree_map("[a-z_]{1,9}", "[a-zA-Z0-9#/+=:]{1,20}", 0..5),
        indent in "[ \t]{0,2}", sign in " ?[=:] ?", noise in "[\\[\\]=:;# \"a\né]{0,40}",
    ) {
        let lines = Vec::from_iter(settings.iter().map(|(key, value)| format!("{indent}{key}{sign}{value}")));
        prop_assert_eq!(&sections(&format!("{noise}\n[profile b]\n{}", lines.join("\r\n")))["b"], &settings);
        let pairs = Vec::from_iter(settings.iter().map(|(key, value)| format!("{}={value}", key.to_uppercase())));
        prop_assert_eq!(connection_string(&pairs.join(";")), settings);
    }
}
