//! The operations of the `Store` trait, each as one or more rounds of requests.

pub(crate) mod ballot;
pub(crate) mod conditional;
pub(crate) mod doctor;
pub(crate) mod exchange;
pub(crate) mod heal;
pub(crate) mod inspect;
pub(crate) mod lease;
pub(crate) mod release;
pub(crate) mod renew;
pub(crate) mod subscriptions;
