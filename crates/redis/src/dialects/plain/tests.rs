//! Tests that the plain parsers accept or reject any reply without panicking.

use fencelock_core::{LockName, Names, NotHeld, Token, Ttl};
use redis::Value;

use super::*;
use crate::dialects::common::{
    arbitrary::any_value,
    tagged::{busy, foreign, split_code},
};

fn renew_request() -> RenewRequest {
    let name = LockName::new("a").expect("a name");
    let ttl = Ttl::from_millis(1_000).expect("a TTL");
    RenewRequest::new(name, Token::from_bytes([7; 16]), ttl)
}

proptest::proptest! {
    #[test]
    fn no_reply_causes_a_panic(value in any_value()) {
        decode_everything(&value);
    }
}

fn decode_everything(value: &Value) {
    let names = Names::one(LockName::new("a").expect("a name"));
    let _ = crate::dialects::common::tagged::released(value);
    let _ = lease::decode_renewal(&renew_request(), value, &mut None);
    if let Ok((_, rest)) = split_code(value) {
        let _ = busy(rest, &names);
        let _ = foreign(rest, &names);
    }
    if let Ok(list) = crate::protocol::reply::list(value) {
        let _ = inspect::decode_inspection(&formats::PLAIN, list);
    }
}

#[test]
fn renewal_reply_is_a_remaining_time_or_a_reason() {
    let bulk = |text: &str| Value::BulkString(text.as_bytes().to_vec());
    for value in [Value::Int(900), Value::Double(900.0), bulk("900")] {
        let response = lease::decode_renewal(&renew_request(), &value, &mut None);
        let remaining = std::time::Duration::from_millis(900);
        assert_eq!(response, Ok(Renewed::extended(remaining)), "{value:?}");
    }
    for value in [Value::Double(0.5), Value::Int(-3), Value::Nil, bulk(""), bulk("z")] {
        let response = lease::decode_renewal(&renew_request(), &value, &mut None);
        assert!(response.is_err(), "{value:?}: {response:?}");
    }
    let response = lease::decode_renewal(&renew_request(), &bulk("a"), &mut None);
    assert_eq!(response, Ok(Renewed::NotHeld(NotHeld::Absent)));
}
