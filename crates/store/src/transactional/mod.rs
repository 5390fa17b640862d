//! Parts shared by the built-in stores that apply [`Rules`](fencelock_core::Rules) in transactions.
//! They are not a stable interface.

mod call;
pub mod message;
mod request_queue;

pub use self::{
    call::Call,
    request_queue::{Number, RequestQueue},
};
