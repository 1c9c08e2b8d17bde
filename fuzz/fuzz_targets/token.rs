//! Parses arbitrary bytes as a JWT, and as the claims in one. Claims that are accepted must be accepted again in the
//! form in which the server writes them.
#![no_main]

use libfuzzer_sys::fuzz_target;
use lockstep_server::auth::tokens::claims::{Claims, Unverified};

fuzz_target!(|data: &[u8]| {
    if let Some(token) = std::str::from_utf8(data).ok().and_then(Unverified::parse) {
        assert!(data.starts_with(token.signed.as_bytes()));
    }
    let Some(claims) = Claims::parse(data) else { return };
    let text = format!("{}.", claims.unsigned("HS256"));
    let token = Unverified::parse(&text).expect("a token of our own");
    assert_eq!(token.method, "HS256");
    let again = Claims::parse(&token.claims).expect("claims of our own");
    assert_eq!((again.username, again.revision), (claims.username, claims.revision));
});
