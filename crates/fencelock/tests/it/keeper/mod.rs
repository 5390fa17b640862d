//! Tests the keeper, which renews leases and finishes releases in the background.

mod mass_release;
mod renewal;
mod scale;
