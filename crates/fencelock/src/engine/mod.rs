//! A client's shared machinery: store requests, subscriptions and the keeper thread.

mod cleanup;
mod contested;
mod context;
mod gate;
mod keeper;
mod long_wait;
mod owners;
mod pause;
mod reserve;
mod reused;
mod stalls;
pub(crate) mod subscriptions;
mod timeouts;
mod window;

pub(crate) use self::{
    cleanup::{InFlight, REQUEST_IN_FLIGHT, release_in, release_unconfirmed},
    context::{Context, Response, Settings, checked_ttl, loss_reason},
    gate::{Gate, Policy, SlotHandle},
    keeper::{Job, Outstanding},
    long_wait::LongWait,
    owners::{Registration, is_held_by, wake_winner},
    pause::{Failures, jitter},
    reserve::reserve_more,
    timeouts::{ExpectedTimeout, WaitingCall},
    window::{Traffic, WindowSlot, closed, inspect},
};
