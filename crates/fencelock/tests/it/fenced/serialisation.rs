//! Tests the serialised form of a fencing token.

use fencelock::FencingToken;

#[test]
fn serialises_as_a_number() {
    let json = serde_json::to_string(&FencingToken::MAX).unwrap();
    assert_eq!(json, "9007199254740991");
    assert_eq!(serde_json::from_str::<FencingToken>(&json).unwrap(), FencingToken::MAX);
    let bytes = postcard::to_allocvec(&FencingToken::MAX).unwrap();
    assert_eq!(postcard::from_bytes::<FencingToken>(&bytes).unwrap(), FencingToken::MAX);
}

#[test]
fn deserialising_checks_the_range() {
    for json in ["0", "-1", "9007199254740992", "1.5", "\"7\"", "null"] {
        assert!(serde_json::from_str::<FencingToken>(json).is_err(), "{json}");
    }
}
