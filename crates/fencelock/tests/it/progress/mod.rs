//! Tests progress on real stores. The simulation in `testing/progress` covers many more cases.

mod adaptation;
mod clean_up;
mod distant;
mod entries;
mod first_contact;
mod giving_up;
mod own_requests;
mod retry_after_cancel;
mod sets;
mod short_waits;
mod shortening;
mod slow_store;
mod time_limits;
mod timeouts;
mod wait_limits;
