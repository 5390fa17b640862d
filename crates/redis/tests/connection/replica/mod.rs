//! Tests that the client does not trust a replica.

mod demotion;
mod outage;
