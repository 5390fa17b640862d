//! Tests the client while its store fails, stalls or loses requests.

mod blocked_caller;
mod cut_short_grant;
mod end_of_doubt;
mod own_grant;
mod redis;
mod store_errors;
mod unknown_outcome;
mod withdrawn_grant;
