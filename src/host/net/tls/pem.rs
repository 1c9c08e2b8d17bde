//! Reads PEM files as people have them: with Windows line ends, a byte-order mark, indented, in UTF-16, or with other
//! text and other blocks around the wanted ones. If the wanted block is missing, the error says what the file contains
//! instead and what to do.

use std::io::ErrorKind;

use rustls::pki_types::pem::{Error, PemObject};
use rustls::pki_types::{
    CertificateDer, CertificateRevocationListDer, PrivateKeyDer, PrivatePkcs8KeyDer, SubjectPublicKeyInfoDer,
};

use super::certificate;
use super::errors::words;
use crate::os::errno_text;

/// A file that was read, with its text in the form that the PEM parser expects.
struct File<'a> {
    path: &'a str,
    raw: Vec<u8>,
    text: Vec<u8>,
    /// The kinds of its PEM blocks, such as `CERTIFICATE`.
    labels: Vec<String>,
}

/// Reads all certificates in a file. There is at least one.
pub(super) fn certificates(path: &str) -> Result<Vec<CertificateDer<'static>>, String> {
    let mut file = File::read(path)?;
    file.relabel(|label| matches!(label, "X509 CERTIFICATE" | "TRUSTED CERTIFICATE"), "CERTIFICATE");
    let found: Vec<_> = file.blocks()?;
    if !found.is_empty() {
        return Ok(found);
    }
    if file.labels.iter().any(|label| label.ends_with("PRIVATE KEY")) {
        return Err(format!(
            "{path} contains a private key and no certificate: are the files of certificate and key swapped?"
        ));
    }
    if file.labels.iter().any(|label| label.ends_with("CERTIFICATE REQUEST")) {
        return Err(format!("{path} contains a certificate request: it becomes a certificate when a CA signs it"));
    }
    Err(file.explain("certificate", "x509"))
}

/// Reads the first private key in a file. As in Go, its content tells its format, and not its label.
pub fn private_key(path: &str) -> Result<PrivateKeyDer<'static>, String> {
    let mut file = File::read(path)?;
    // PKCS#8 has a label for encrypted keys. Older formats have this line in the block instead.
    let is_encrypted = file.labels.iter().any(|label| label == "ENCRYPTED PRIVATE KEY")
        || file.text.split(|byte| *byte == b'\n').any(|line| line == b"Proc-Type: 4,ENCRYPTED");
    if is_encrypted {
        return Err(format!(
            "{path} contains an encrypted private key: remove its passphrase with `openssl pkey -in {path} -out NEW`"
        ));
    }
    if file.labels.iter().find(|label| label.ends_with("PRIVATE KEY")).is_some_and(|it| it == "OPENSSH PRIVATE KEY") {
        return Err(format!("{path} is in OpenSSH's format: convert a copy with `ssh-keygen -p -m pkcs8 -f COPY`"));
    }
    file.relabel(|label| label.ends_with(" PRIVATE KEY"), "PRIVATE KEY");
    if let Some(key) = file.blocks::<PrivatePkcs8KeyDer<'_>>()?.into_iter().next() {
        // A key of no known format is explained by whoever tries to use it.
        return Ok(PrivateKeyDer::try_from(key.secret_pkcs8_der().to_vec()).unwrap_or(key.into()));
    }
    if file.labels.iter().any(|label| label.ends_with("CERTIFICATE")) {
        return Err(format!(
            "{path} contains a certificate and no private key: are the files of certificate and key swapped?"
        ));
    }
    Err(file.explain("private key", "pkey"))
}

/// Reads the first public key in a file, or that of the first certificate. The result is in DER, with the algorithm
/// unless the file has an RSA key in its own format.
pub fn public_key(path: &str) -> Result<Vec<u8>, String> {
    let mut file = File::read(path)?;
    // The PEM parser does not know the label of RSA's own format.
    file.relabel(|label| label == "RSA PUBLIC KEY", "PUBLIC KEY");
    if let Some(key) = file.blocks::<SubjectPublicKeyInfoDer<'_>>()?.first() {
        return Ok(key.to_vec());
    }
    if let Some(der) = file.blocks::<CertificateDer<'_>>()?.first() {
        let certificate = certificate::parse(der).map_err(|error| format!("{path}: {error}"))?;
        return Ok(certificate.public_key().raw.to_vec());
    }
    if file.labels.iter().any(|label| label.ends_with("PRIVATE KEY")) {
        return Err(format!(
            "{path} contains a private key and no public key: `openssl pkey -in {path} -pubout -out NEW` writes it"
        ));
    }
    Err(file.explain("public key", "pkey -pubin"))
}

/// Reads all lists of revoked certificates in a file. etcd reads DER only, so this format is accepted, too.
pub(super) fn revocation_lists(path: &str) -> Result<Vec<CertificateRevocationListDer<'static>>, String> {
    let file = File::read(path)?;
    if file.is_binary() {
        return Ok(vec![file.raw.into()]);
    }
    let found: Vec<_> = file.blocks()?;
    if found.is_empty() { Err(file.explain("list of revoked certificates", "crl")) } else { Ok(found) }
}

impl File<'_> {
    fn read(path: &str) -> Result<File<'_>, String> {
        let raw = std::fs::read(path).map_err(|error| {
            // A directory can be opened, but not read.
            let operation = if error.kind() == ErrorKind::IsADirectory { "read" } else { "open" };
            format!("{operation} {path}: {}", errno_text(&error))
        })?;
        let text = normalize(&raw);
        let labels = text.split(|byte| *byte == b'\n').filter_map(|line| {
            let label = line.strip_prefix(b"-----BEGIN ")?.strip_suffix(b"-----")?;
            Some(String::from_utf8_lossy(label).into_owned())
        });
        let labels = labels.collect();
        Ok(File { path, raw, text, labels })
    }

    /// Gives some blocks the label `new`, by which the PEM parser knows them. [`File::labels`] stay as they are.
    fn relabel(&mut self, is_meant: fn(&str) -> bool, new: &str) {
        let relabel = |line: &[u8]| {
            let (edge, label) = str::from_utf8(line).ok()?.strip_suffix("-----")?.split_once(' ')?;
            let is_edge = matches!(edge, "-----BEGIN" | "-----END");
            (is_edge && is_meant(label)).then(|| format!("{edge} {new}-----").into_bytes())
        };
        let lines = self.text.split(|byte| *byte == b'\n').map(|line| relabel(line).unwrap_or_else(|| line.to_vec()));
        self.text = lines.collect::<Vec<_>>().join(&b'\n');
    }

    /// All blocks of the type `T`.
    fn blocks<T: PemObject>(&self) -> Result<Vec<T>, String> {
        // A block may begin with headers, such as `Comment: text`, which the PEM parser does not expect.
        let lines = self.text.split_inclusive(|byte| *byte == b'\n');
        let text: Vec<u8> = lines.filter(|line| !line.contains(&b':')).flatten().copied().collect();
        T::pem_slice_iter(&text).collect::<Result<_, _>>().map_err(|error| {
            let path = self.path;
            match error {
                Error::MissingSectionEnd { .. } => format!("{path} is incomplete: a line `-----END …-----` is missing"),
                Error::IllegalSectionStart { .. } => format!("{path} has a damaged line `-----BEGIN …-----`"),
                Error::Base64Decode(_) => format!("{path} has a damaged PEM block: it is not valid base64"),
                error => format!("{path} has a damaged PEM block: {}", words(&error)),
            }
        })
    }

    /// Whether the file is in DER or in another binary format that begins with an ASN.1 sequence. Either the length of
    /// the sequence has several bytes, or the sequence begins with a small number.
    fn is_binary(&self) -> bool {
        self.labels.is_empty() && matches!(self.raw.as_slice(), [0x30, 0x81..=0x84, ..] | [0x30, _, 2, 1, ..])
    }

    /// Explains why the file has no `wanted` block. `tool` is the command of `openssl` that converts from DER.
    fn explain(&self, wanted: &str, tool: &str) -> String {
        let path = self.path;
        // A PKCS#12 file is a sequence that begins with the number 3. The length of the sequence has two bytes.
        let is_pkcs12 = self.raw.get(4..7) == Some(&[2, 1, 3][..]);
        if self.raw.is_empty() {
            format!("{path} is empty")
        } else if self.is_binary() && is_pkcs12 {
            format!("{path} is in PKCS#12 format: convert it with `openssl pkcs12 -in {path} -nodes -out NEW`")
        } else if self.is_binary() {
            format!("{path} is in DER format: convert it with `openssl {tool} -inform der -in {path} -out NEW`")
        } else if self.labels.is_empty() {
            format!("{path} contains no {wanted}: it has no line `-----BEGIN …-----`")
        } else {
            format!("{path} contains no {wanted}, only: {}", self.labels.join(", "))
        }
    }
}

/// Removes what the PEM parser does not expect: other encodings, and white space at both ends of lines.
fn normalize(raw: &[u8]) -> Vec<u8> {
    let mut text = Vec::new();
    // A file that is no text has no blocks, and is explained as such.
    let _ = lockstep_core::encoding::decoded(raw).and_then(|mut decoded| decoded.read_to_end(&mut text));
    let lines: Vec<&[u8]> = text.split(|byte| matches!(byte, b'\n' | b'\r')).map(<[u8]>::trim_ascii).collect();
    lines.join(&b'\n')
}
