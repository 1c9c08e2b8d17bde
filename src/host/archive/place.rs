//! The URL of an archive.

use std::fmt;
use std::path::{Path, PathBuf};

use url::Url;

const FORMS: &str = "s3://BUCKET/PREFIX, gs://BUCKET/PREFIX, az://CONTAINER/PREFIX or file:///DIRECTORY";

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    Directory(PathBuf),
    Cloud { service: Service, bucket: String, prefix: String },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    S3,
    Google,
    Azure,
}

impl Place {
    /// No error repeats the URL, which may contain a secret by mistake.
    pub fn parse(text: &str) -> Result<Place, String> {
        // `backups/etcd` may be a bucket without its scheme, so such a path must exist.
        let is_path = ["/", "./", "../"].iter().any(|start| text.starts_with(start));
        if is_path || Url::parse(text).is_err() && Path::new(text).is_dir() {
            return std::path::absolute(text).map(Place::Directory).map_err(|error| error.to_string());
        }
        let url = Url::parse(text).map_err(|error| format!("not a URL ({error}); write {FORMS}"))?;
        if !url.username().is_empty() || url.password().is_some() || url.query().is_some() || url.fragment().is_some() {
            return Err(format!("credentials and options belong in the environment, not in the URL; write {FORMS}"));
        }
        let service = match url.scheme() {
            "s3" => Service::S3,
            "gs" => Service::Google,
            "az" => Service::Azure,
            "file" => {
                let path = url.to_file_path().ok().filter(|_| text.starts_with("file:/"));
                let relative = "a directory needs an absolute path after two slashes, as in file:///var/backups/etcd";
                return path.map(Place::Directory).ok_or_else(|| relative.to_owned());
            }
            "http" | "https" => return Err(format!("an endpoint belongs in AWS_ENDPOINT_URL; write {FORMS}")),
            scheme => return Err(format!("unknown scheme {scheme:?}; write {FORMS}")),
        };
        let is_name = |name: &&str| name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
        let bucket = url.host_str().filter(|name| is_name(name) && !name.is_empty() && url.port().is_none());
        let bucket = bucket.ok_or_else(|| format!("no bucket has this name; write {FORMS}"))?;
        let prefix = object_store::path::Path::from_url_path(url.path());
        let prefix = prefix.map_err(|_| "the prefix has an empty part, or a control character")?;
        Ok(Place::Cloud { service, bucket: bucket.to_owned(), prefix: prefix.into() })
    }
}

impl fmt::Display for Place {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // These characters have a meaning in a URL.
            Place::Directory(path) if path.to_string_lossy().contains(['%', '#', '?', '\\']) => {
                write!(out, "{}", path.display())
            }
            Place::Directory(path) => write!(out, "file://{}", path.display()),
            Place::Cloud { service: Service::S3, bucket, prefix } => write!(out, "s3://{bucket}/{prefix}"),
            Place::Cloud { service: Service::Google, bucket, prefix } => write!(out, "gs://{bucket}/{prefix}"),
            Place::Cloud { service: Service::Azure, bucket, prefix } => write!(out, "az://{bucket}/{prefix}"),
        }
    }
}
