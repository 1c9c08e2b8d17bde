//! SHA-256 of whole databases.
//!
//! Many processors have no instructions for it. AWS-LC is nearly twice as fast as `sha2` then, and hashing takes most
//! of the time of a snapshot. The simulated build has only `sha2`.

#[cfg(feature = "aws-lc")]
pub struct Sha256(aws_lc_rs::digest::Context);

#[cfg(feature = "aws-lc")]
impl Sha256 {
    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> [u8; 32] {
        self.0.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
    }
}

#[cfg(feature = "aws-lc")]
impl Default for Sha256 {
    fn default() -> Sha256 {
        Sha256(aws_lc_rs::digest::Context::new(&aws_lc_rs::digest::SHA256))
    }
}

#[cfg(not(feature = "aws-lc"))]
#[derive(Default)]
pub(crate) struct Sha256(sha2::Sha256);

#[cfg(not(feature = "aws-lc"))]
impl Sha256 {
    pub(crate) fn update(&mut self, bytes: &[u8]) {
        sha2::Digest::update(&mut self.0, bytes);
    }

    pub(crate) fn finish(self) -> [u8; 32] {
        sha2::Digest::finalize(self.0).into()
    }
}
