//! Tests that the native parsers turn any reply into a result or a protocol error.

use fencelock_core::{
    AcquireRequest, Inspection, LockName, Names, RenewRequest, Renewed, Token, Ttl,
};
use fencelock_store::{Outcome, StoreErrorKind, StoreResult};
use proptest::prelude::*;
use redis::Value;

use super::*;
use crate::{dialects::common::arbitrary::any_value, keys::KeyMapping, topology::Topology};

fn executor() -> Executor {
    let url = "redis://127.0.0.1:1/".parse().expect("a URL");
    Executor::new(
        Topology::new(&url, None, &crate::connection::Needs::default()).expect("nothing is sent"),
        KeyMapping::After(Vec::new()),
    )
}

fn response(value: Value) -> Response {
    Response::scripted(value)
}

fn request() -> AcquireRequest {
    let names = Names::new(["a", "b"].map(|name| LockName::new(name).expect("a name")));
    let ttl = Ttl::from_millis(1_000).expect("a TTL");
    AcquireRequest::new(names.expect("names"), Token::from_bytes([7; 16]), ttl)
}

proptest! {
    #[test]
    fn any_reply_is_a_result_or_a_protocol_error(value in any_value()) {
        let (executor, request) = (executor(), request());
        let a_string = bytes(&value).is_ok();
        let acquired = read(&executor, &response(value.clone()), |letter, fields, at| {
            acquire::decode(&request, letter, fields, at)
        });
        let released = read(&executor, &response(value.clone()), |letter, _, _| release::decode(letter));
        let inspected = read(&executor, &response(value.clone()), inspect::decode);
        let renewal = renewals(1, 0);
        let renewed = renew::RenewalBatch::new(&renewal).read(&executor, &response(value.clone()), &mut None);
        let inspected_all = read_list(&executor, &response(value.clone()), 1, inspect::decode);
        let results = [
            acquired.map(|reply| format!("{reply:?}")),
            released.map(|reply| format!("{reply:?}")),
            inspected.map(|reply| format!("{reply:?}")),
            renewed.map(|reply| format!("{reply:?}")),
        ];
        for result in results {
            prop_assert!(a_string || result.is_err());
            if let Err(error) = result {
                prop_assert_eq!(error.kind(), StoreErrorKind::Protocol);
                prop_assert_eq!(error.outcome(), Outcome::Unknown);
            }
        }
        prop_assert!(!a_string || inspected_all.is_err());
    }

    #[test]
    fn truncated_reply_is_rejected(cut in 1usize..40) {
        let whole = format!("{:016}g1{:016}", 1_700_000_000_000_000_u64, 1_700_000_000_000_000_u64);
        let cut = whole.len().saturating_sub(cut);
        let value = Value::BulkString(whole.as_bytes()[..cut].to_vec());
        let result = read(&executor(), &response(value), |letter, fields, at| {
            acquire::decode(&request(), letter, fields, at)
        });
        prop_assert!(result.is_err());
    }
}

#[test]
fn numbers_are_zero_padded() {
    assert_eq!(&digits::<8>(60_000), b"00060000");
    assert_eq!(&fence_digits(FencingToken::new((1 << 53) - 1).ok()), b"9007199254740991");
    assert_eq!(&fence_digits(None), b"0000000000000000");
    assert_eq!(&deadline_digits(None), b"9999999999999999");
    assert_eq!(&deadline_digits(Some(StoreTime::from_micros(u64::MAX))), b"9999999999999999");
}

/// Builds `plain` simple renewals followed by `others` with extra options.
fn renewals(plain: u8, others: u8) -> Vec<RenewRequest> {
    let ttl = Ttl::from_millis(1_000).expect("a TTL");
    let all = (0..plain + others).map(|number| {
        let name = LockName::new([b'a' + number]).expect("a name");
        let mut request = RenewRequest::new(name, Token::from_bytes([number; 16]), ttl);
        request.unattended = number >= plain;
        request
    });
    all.collect()
}

fn renewed(batch: &[RenewRequest], result: &str) -> StoreResult<Vec<Renewed>> {
    let text = format!("1700000000000000{result}");
    let value = Value::BulkString(text.into_bytes());
    renew::RenewalBatch::new(batch).read(&executor(), &response(value), &mut None)
}

#[test]
fn failed_renewal_is_unknown() {
    let batch = renewals(3, 0);
    let result = "000300010025eNOREPLICAS Too few of us00030002na";
    let answers = renewed(&batch, result).expect("a well-formed reply").answer;
    assert_eq!(answers[0], Renewed::Unknown);
    assert_eq!(answers[1], Renewed::extended(Duration::from_secs(1)));
    assert_eq!(answers[2], Renewed::NotHeld(fencelock_core::NotHeld::Absent));
    let mut refused = None;
    let value = Value::BulkString(format!("17000000000000000001{}", &result[4..37]).into_bytes());
    let reply =
        renew::RenewalBatch::new(&batch[..1]).read(&executor(), &response(value), &mut refused);
    assert_eq!(reply.expect("a well-formed reply").answer, [Renewed::Unknown]);
    assert_eq!(refused.as_deref(), Some("NOREPLICAS Too few of us"));
}

#[test]
fn readonly_error_voids_the_other_results() {
    let result = "000200010025eREADONLY You can't write00020002na";
    let mut refused = None;
    let value = Value::BulkString(format!("1700000000000000{result}").into_bytes());
    let reply =
        renew::RenewalBatch::new(&renewals(2, 0)).read(&executor(), &response(value), &mut refused);
    let failure = executor().embedded_error(&refused.expect("an embedded error"));
    assert_eq!((failure.kind, failure.outcome), (StoreErrorKind::Unavailable, Outcome::NotDone));
    assert!(failure.voids(&reply.expect("a well-formed reply").answer));
    let on_primary = executor().embedded_error("NOREPLICAS Too few of us");
    assert!(
        !on_primary.voids(&[Renewed::Unknown, Renewed::NotHeld(fencelock_core::NotHeld::Absent)])
    );
}

#[test]
fn regrouped_renewals_are_returned_in_request_order() {
    let mut batch = renewals(2, 2);
    batch.rotate_left(3);
    // A different TTL forms its own group, and longer TTLs come last.
    batch[1].ttl = Ttl::from_millis(3_000).expect("a TTL");
    let kept = format!("k17000000000000000000{}{:016}1{:08}", "9000", 0, 7);
    let result = format!("000400030002nr0004{:04}{kept}", kept.len());
    let answers = renewed(&batch, &result).expect("a well-formed reply").answer;
    assert_eq!(answers[0], Renewed::NotHeld(fencelock_core::NotHeld::Released));
    assert_eq!(answers[1], Renewed::extended(Duration::from_secs(3)));
    assert_eq!(answers[2], Renewed::extended(Duration::from_secs(1)));
    let Renewed::Extended { remaining, waiting: 7, revoked: true, .. } = answers[3] else {
        panic!("{:?}", answers[3]);
    };
    assert_eq!(remaining, Duration::from_secs(9));
}

#[test]
fn reply_that_does_not_match_the_batch_is_rejected() {
    let batch = renewals(2, 1);
    for result in [
        "",
        "0002",
        "0004",
        // The result for the renewal with options is missing.
        "0003",
        "000300010002na",
        // The results are duplicated, out of order, out of range or truncated.
        "000300030002na00030002na",
        "000300030002na00010002na",
        "000300000002na00030002na",
        "000300030002na00040002na",
        "000300030003na",
        "000300030002na0001",
        "00030003000",
        "000300030001n",
        "000300030000",
        "000300030002nz",
        "000300030002?a",
    ] {
        let error = renewed(&batch, result).expect_err(result);
        assert_eq!((error.kind(), error.outcome()), (StoreErrorKind::Protocol, Outcome::Unknown));
    }
    assert!(renewed(&batch, "000300030002na").is_ok());
}

#[test]
fn shared_holders_are_decoded_and_truncation_is_rejected() {
    let (first, second) = ("a".repeat(32), "b".repeat(32));
    let end = 1_700_000_009_000_000_u64;
    let whole = format!(
        "{:016}h{first}{:08}0{:016}{:016}{end:016}{:08}5s{:08}{:010}{:010}00{:02}\
         {second}{end:016}{:016}2{:04}old",
        1_700_000_000_000_000_u64, 3, 7, 0, 0, 2, 3, 9, 1, 6, 3,
    );
    let value = |text: &str| Value::BulkString(text.as_bytes().to_vec());
    let decode_inspection = |text: &str| read(&executor(), &response(value(text)), inspect::decode);
    let Inspection::Held(holder) = decode_inspection(&whole).expect("well formed").answer else {
        panic!("not held");
    };
    assert_eq!((holder.waiting, holder.revoked, holder.unattended), (3, true, false));
    assert_eq!(holder.remaining, Some(Duration::from_secs(9)));
    assert_eq!(holder.kind, fencelock_core::Kind::Semaphore);
    let sharing = holder.sharing.expect("a shared lock");
    assert_eq!((sharing.holders, sharing.used, sharing.limit), (2, 3, Some(9)));
    let [other] = &sharing.others[..] else { panic!("{:?}", sharing.others) };
    assert_eq!(other.proof.as_ref().map(|proof| proof.reveal()), Some(second.as_bytes()));
    assert_eq!((other.unattended, other.metadata.as_bytes()), (true, &b"old"[..]));
    for length in 0..whole.len() {
        assert!(decode_inspection(&whole[..length]).is_err(), "{length} bytes were accepted");
    }
    assert!(decode_inspection(&whole.replacen("5s", "5x", 1)).is_err(), "an unknown kind");
    assert!(decode_inspection(&whole.replacen("5s", "9s", 1)).is_err(), "unknown marks");
}

#[test]
fn listener_is_sent_as_16_lower_case_digits() {
    let listener = ListenerId::from_u64(0x0123_4567_89ab_cdef);

    assert_eq!(&listener_digits(Some(listener)), b"0123456789abcdef");
    assert_eq!(&listener_digits(None), b"0000000000000000");
}
