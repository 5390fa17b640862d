//! Decodes the hexadecimal of stored forms, in which each value has one encoding.

/// Decodes exactly `BYTES` bytes. Unlike the `hex` crate, this rejects upper-case digits.
pub(crate) fn decode<const BYTES: usize>(digits: &[u8]) -> Option<[u8; BYTES]> {
    if digits.iter().any(u8::is_ascii_uppercase) {
        return None;
    }

    let mut bytes = [0; BYTES];
    hex::decode_to_slice(digits, &mut bytes).ok()?;
    Some(bytes)
}
