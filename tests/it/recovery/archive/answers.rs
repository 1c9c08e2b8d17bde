//! What the archive makes of a store's answers. The client runs in this process.

use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use lockstep_core::ports::bucket::{Bucket, Error};
use lockstep_host::archive::{Archive, Options, Place, envelope};
use rand_chacha::ChaCha8Rng;
use rand_core::{RngCore, SeedableRng};

use super::mock::{Answer, MockS3, Request};
use crate::util::skip::skip;
use crate::util::wait::eventually;

/// The codes of the type `Error` in S3's API reference, and of its operations on objects. `-` is an answer without a
/// code, as from a proxy.
#[rustfmt::skip]
const ERRORS: &[(u16, &str)] = &[
    (301, "PermanentRedirect"),
    (304, "-"),
    (307, "Redirect TemporaryRedirect"),
    (400, "- AmbiguousGrantByEmailAddress AuthorizationHeaderMalformed BadDigest CredentialsNotSupported \
        EncryptionTypeMismatch EntityTooLarge EntityTooSmall ExpiredToken IllegalVersioningConfigurationException \
        IncompleteBody IncorrectNumberOfFilesInPostRequest InlineDataTooLarge InvalidAddressingHeader InvalidArgument \
        InvalidBucketName InvalidDigest InvalidEncryptionAlgorithmError InvalidLocationConstraint InvalidPart \
        InvalidPartOrder InvalidPolicyDocument InvalidRequest InvalidStorageClass InvalidTargetBucketForLogging \
        InvalidToken InvalidURI InvalidWriteOffset KeyTooLongError MalformedACLError MalformedPOSTRequest MalformedXML \
        MaxMessageLengthExceeded MaxPostPreDataLengthExceededError MetadataTooLarge MissingRequestBodyError \
        MissingSecurityHeader NoLoggingStatusForKey RequestIsNotMultiPartContent RequestTimeout \
        RequestTorrentOfBucketError TokenRefreshRequired TooManyBuckets TooManyParts UnexpectedContent \
        UnresolvableGrantByEmailAddress UserKeyMustBeSpecified"),
    (403, "- AccessDenied AccountProblem AllAccessDisabled CrossLocationLoggingProhibited InvalidAccessKeyId \
        InvalidObjectState InvalidPayer InvalidSecurity NotSignedUp RequestTimeTooSkewed SignatureDoesNotMatch"),
    (404, "- NoSuchBucket NoSuchBucketPolicy NoSuchKey NoSuchLifecycleConfiguration NoSuchUpload NoSuchVersion"),
    (405, "MethodNotAllowed"),
    (409, "- BucketAlreadyExists BucketAlreadyOwnedByYou BucketNotEmpty ConditionalRequestConflict InvalidBucketState \
        OperationAborted RestoreAlreadyInProgress"),
    (411, "MissingContentLength"),
    (412, "PreconditionFailed"),
    (416, "InvalidRange"),
    (429, "-"),
    (500, "InternalError"),
    (501, "NotImplemented"),
    (502, "-"),
    (503, "ServiceUnavailable SlowDown"),
];

/// A store with the object `a/1`.
fn start() -> (MockS3, Archive) {
    let mock = MockS3::start();
    let archive = mock.open("s3", "").expect("a client");
    mock.objects().insert("etcd/a/1".into(), envelope::seal(b"header", b"body", &[]).expect("an object"));
    archive.header("a/1").expect("an object");
    mock.take_requests();
    (mock, archive)
}

fn names(archive: &Archive, folder: &str, after: &str, limit: usize) -> Result<String, Error> {
    Ok(Vec::from_iter(archive.list(folder, after, limit)?.into_iter().map(|object| object.name)).join(" "))
}

fn noise(bytes: usize) -> Vec<u8> {
    let mut noise = vec![0; bytes];
    ChaCha8Rng::seed_from_u64(1).fill_bytes(&mut noise);
    noise
}

#[track_caller]
pub fn assert_fails<T: std::fmt::Debug>(result: Result<T, Error>, says: &str) {
    assert!(matches!(&result, Err(Error::Failed(text)) if text.contains(says)), "{says}: {result:?}");
}

/// Checks the contract of [`Bucket`] with an empty archive.
pub fn check_contract(archive: &Archive) {
    let archive = &archive.patient();
    assert_eq!(archive.list("", "", 9), Ok(Vec::new()));
    let all = ["1/a/1", "1/a/2", "1/a/3", "1/b", "10/a", "2/a"].map(str::to_owned);
    all.iter().for_each(|name| archive.create(name, name.as_bytes(), b"first").expect("an upload"));
    assert_eq!(archive.create("1/b", b"", b"second"), Err(Error::Exists("1/b".into())));
    assert_eq!(archive.get("1/b").expect("an object").body, Some("first".into()));
    assert_eq!(archive.header("2/a"), Ok("2/a".into()));
    assert_eq!(archive.get("1/c"), Err(Error::Missing("1/c".into())));
    assert_eq!(archive.header("3/a"), Err(Error::Missing("3/a".into())));
    for (folder, after, limit, expected) in [
        ("1", "", 9, "1/a/1 1/a/2 1/a/3 1/b"),
        ("1", "1/a/1", 2, "1/a/2 1/a/3"),
        ("1", "1/a/3", 1, "1/b"),
        ("1/a", "1/a/25", 9, "1/a/3"),
        ("3", "", 1, ""),
        ("", "", 1, "1/a/1"),
        ("", "1/~", 1, "10/a"),
        ("", "11", 1, "2/a"),
        ("", "2/a", 1, ""),
    ] {
        assert_eq!(names(archive, folder, after, limit).as_deref(), Ok(expected), "{folder} after {after}");
    }
    archive.delete(&all[..2]).and_then(|()| archive.delete(&all)).expect("a missing object is no error");
    assert_eq!(archive.list("", "", 9), Ok(Vec::new()));
}

#[test]
fn no_error_of_s3_passes_for_a_fact_about_an_object() {
    let check = |status: u16, code: &'static str| {
        let (mock, archive) = start();
        let answer = if code == "-" { Answer::Text(status, String::new()) } else { Answer::Refuse(status, code) };
        let refuse = |matches: fn(&Request) -> bool| mock.fail(usize::MAX, answer.clone(), matches);
        let says = if code == "-" { format!(": {status}") } else { code.to_owned() };
        refuse(|request| request.method != "GET");
        assert_fails(archive.create("a/2", b"", b""), &says);
        assert_fails(archive.delete(&["a/1".to_owned()]), &says);
        refuse(|request| !request.key.is_empty());
        if code != "NoSuchKey" {
            assert_fails(archive.header("a/1"), &says);
            refuse(|_| true);
            assert_fails(archive.get("a/1"), &says);
        }
        refuse(|_| true);
        assert_fails(archive.list("a", "", 1), &says);
    };
    std::thread::scope(|scope| {
        for (status, codes) in ERRORS {
            scope.spawn(move || codes.split_whitespace().for_each(|code| check(*status, code)));
        }
    });
}

#[test]
fn an_object_in_cold_storage_exists() {
    let (mock, archive) = start();
    let is_read = |request: &Request| request.method == "GET" && !request.key.is_empty();
    mock.fail(usize::MAX, Answer::Refuse(403, "InvalidObjectState"), is_read);
    assert_eq!(archive.create("a/1", b"", b""), Err(Error::Exists("a/1".into())));
}

#[test]
fn a_passing_failure_is_outlasted() {
    let answers = [
        Answer::Refuse(409, "ConditionalRequestConflict"),
        Answer::Refuse(400, "RequestTimeout"),
        Answer::Refuse(500, "InternalError"),
        Answer::Text(429, String::new()),
        // A request that has timed out is not repeated, so only the second copy can succeed.
        Answer::Silence,
    ];
    for answer in answers {
        let (mock, archive) = start();
        mock.fail(1, answer.clone(), |_| true);
        assert_eq!(archive.create("a/2", b"", b""), Ok(()), "{answer:?}");
        assert!(mock.objects().contains_key("etcd/a/2"));
    }
}

#[test]
fn a_long_job_resumes_a_download_but_does_not_wait_for_wrong_settings() {
    let ((mock, archive), body) = (start(), noise(100_000));
    let archive = archive.patient();
    archive.create("a/2", b"", &body).expect("an upload");
    mock.fail(4, Answer::Cut, |_| true);
    assert_eq!(archive.get("a/2").expect("an object").body, Some(body.into()));
    assert!(mock.take_requests().pop().expect("a request").header("range").starts_with("bytes="));
    mock.hook(|_| Answer::Refuse(403, "AccessDenied"));
    assert_fails(archive.get("a/2"), "AccessDenied");
    assert_eq!(mock.take_requests().len(), 1);
    mock.hook(|_| Answer::Cut);
    assert_fails(mock.open("s3", "").expect("a client").patient().list("none", "", 1), &mock.endpoint);
    assert!(mock.take_requests().len() <= 8, "an endpoint that has never answered gets few attempts");
}

#[test]
fn stores_with_quirks_keep_the_contract() {
    fn has_checksum(request: &Request) -> bool {
        !request.header("x-amz-checksum-sha256").is_empty()
    }
    let quirks: [fn(&mut Request) -> Option<Answer>; 6] = [
        // Object Lock
        |request| (request.method == "PUT" && !has_checksum(request)).then_some(Answer::Refuse(400, "InvalidRequest")),
        |request| (request.method == "PUT" && has_checksum(request)).then_some(Answer::Refuse(501, "NotImplemented")),
        |request| request.query.remove("start-after").and(None),
        |request| request.query.remove("max-keys").and(None),
        |request| request.query.insert("max-keys".into(), "1".into()).and(None),
        |request| (request.key == "etcd/1/c").then(|| Answer::Text(404, String::new())),
    ];
    let mock = MockS3::start();
    mock.objects()
        .extend(["etcd/", "etcd-other/1", "etcd/logs//a", "etcd/logs/./b"].map(|key| (key.to_owned(), Vec::new())));
    check_contract(&mock.open("gs", "GOOGLE_BEARER_TOKEN=test").expect("a client"));
    let archive = mock.open("s3", "").expect("a client");
    for quirk in quirks.into_iter().chain([quirks[0]]) {
        mock.hook(move |request| quirk(request).unwrap_or(Answer::Serve));
        check_contract(&archive);
    }
    mock.take_requests();
    archive.list("", "", 1).expect("a listing");
    assert_eq!(mock.take_requests()[0].query["max-keys"], "2");
    mock.objects().insert("etcd/empty".into(), Vec::new());
    assert!(matches!(archive.header("empty"), Err(Error::Damaged { .. })));
    assert_eq!(archive.create("empty", b"", b""), Err(Error::Exists("empty".into())));
}

#[test]
fn a_store_that_cannot_hold_an_archive_is_named_with_the_reason() {
    let (mock, archive) = start();
    let listing = |rows: &str| Answer::Text(200, format!("<ListBucketResult>{rows}</ListBucketResult>"));
    let row = "<Contents><Key>etcd/a</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>";
    for (answer, says) in [
        (Answer::Text(200, "<html><body>Please log in</body></html>".into()), "not the answer of a bucket"),
        (Answer::Text(200, "<ListAllMyBucketsResult/>".into()), "not the answer of a bucket"),
        (listing("<IsTruncated>true</IsTruncated>"), "the end of a listing"),
        (listing("<NextContinuationToken>a</NextContinuationToken>"), "the end of a listing"),
        (listing(&row.repeat(2)), "names in order"),
        (Answer::Refuse(301, "PermanentRedirect"), "set AWS_REGION"),
    ] {
        mock.hook(move |_| answer.clone());
        assert_fails(archive.list("", "", 9), says);
    }
    mock.hook(|_| Answer::Refuse(501, "NotImplemented"));
    assert_fails(archive.create("a/2", b"", b""), "If-None-Match");
}

#[test]
fn many_small_objects_are_read_at_once_and_large_ones_when_they_are_near() {
    let (mock, archive) = start();
    let body = |number: usize| match number {
        40 => noise(1_100_000),
        41 | 90 => vec![0; 2 << 20],
        _ => vec![number as u8],
    };
    let object = |number| (format!("etcd/{number}"), envelope::seal(b"", &body(number), &[]).expect("an object"));
    mock.objects().extend((0..150).map(object));
    let waiting = Arc::new(AtomicUsize::new(0));
    mock.hook(move |request| {
        if request.key != "etcd/0" {
            waiting.fetch_add(1, Ordering::Relaxed);
            eventually("64 requests", || waiting.load(Ordering::Relaxed) >= 64);
        }
        Answer::Serve
    });
    let archive = archive.patient();
    let mut objects = archive.get_all((0..=150).map(|number| number.to_string()).collect());
    for (number, object) in (0..150).zip(&mut objects) {
        assert!(object.expect("an object").body == Some(body(number).into()), "{number}");
        if number == 30 {
            let mut large = mock.take_requests();
            large.retain(|request| ["etcd/40", "etcd/41"].contains(&request.key.as_str()));
            assert_eq!(large.len(), 2);
        }
    }
    assert_eq!(objects.collect::<Vec<_>>(), [Err(Error::Missing("150".into()))]);
    let again = mock.take_requests();
    assert!(["etcd/40", "etcd/41"].iter().all(|key| again.iter().any(|request| request.key == *key)));
}

#[test]
fn a_directory_keeps_the_contract() {
    let dir = tempfile::tempdir().expect("a folder");
    let root = dir.path().join("100% #1");
    let place = Place::parse(root.to_str().expect("text")).expect("a path is a place");
    assert_eq!(Place::parse(&place.to_string()), Ok(Place::Directory(root.clone())));
    let archive = Archive::open(&place, Options::default()).expect("an archive");
    assert_fails(archive.get("1/a"), "no such file or directory");
    for foreign in ["lost+found", ".snapshot"].map(|name| root.join(name)) {
        fs::create_dir_all(&foreign).and_then(|()| fs::write(foreign.join("a"), "")).expect("a file");
    }
    check_contract(&archive);
}

/// A link that changes its target stands in for the mount, which would need privileges.
#[test]
fn an_unmounted_share_is_not_an_empty_archive() {
    let dir = tempfile::tempdir().expect("a folder");
    let device = |dir: &tempfile::TempDir| dir.path().metadata().expect("a folder").dev();
    let Some(share) = tempfile::tempdir_in("/dev/shm").ok().filter(|share| device(share) != device(&dir)) else {
        return skip("/dev/shm is no file system of its own");
    };
    let mount = dir.path().join("mount");
    symlink(&share, &mount).expect("a link");
    let archive = Archive::open(&Place::Directory(mount.clone()), Options::default()).expect("an archive");
    archive.create("1/a", b"", b"").expect("an upload");
    fs::remove_file(&mount).and_then(|()| fs::create_dir(&mount)).expect("an empty folder");
    assert_fails(archive.list("1", "", 1), "mount it again");
    assert_fails(archive.get("1/a"), "mount it again");
    assert_fails(archive.create("1/a", b"", b""), "mount it again");
    assert_fails(archive.delete(&["1/a".to_owned()]), "mount it again");
    fs::remove_dir(&mount).and_then(|()| symlink(&share, &mount)).expect("the folder is still empty");
    archive.get("1/a").expect("an object");
}
