//! Parses arbitrary bytes as the certificate that the other side of a TLS connection sends. The result may be an error.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lockstep::net::tls::dry_run::check_syntax;
use lockstep::net::tls::{Certificate, Details};

fuzz_target!(|data: &[u8]| {
    if let Ok(details) = Details::parse(data) {
        assert_eq!(details.der, data);
    }
    assert!(check_syntax(data).is_err() || Certificate::parse(data).is_ok());
    if let Ok(certificate) = Certificate::parse(data) {
        assert_ne!(certificate.serial.first(), Some(&0));
        assert!(!certificate.name().is_empty());
    }
});
