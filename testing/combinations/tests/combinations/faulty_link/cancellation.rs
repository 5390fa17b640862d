//! Cancels a call at a random poll.

use std::{future::poll_fn, task::Poll};

use futures_util::FutureExt as _;

use super::faults::Faults;

pub(super) struct Cancellation {
    /// How often the call is polled.
    polls: u32,
    when: When,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum When {
    /// Right after the last poll, so a request may have just been sent.
    AtOnce,
    /// In place of the next poll, so a reply or a grant may have arrived unread.
    WhenWoken,
}

impl Cancellation {
    pub(super) fn draw(most_polls: u32, faults: &mut Faults) -> Self {
        let polls = faults.up_to(most_polls);
        let when = faults.pick(&[When::AtOnce, When::WhenWoken]);
        Self { polls, when }
    }

    /// Returns the output of `call`, or `None` if it was cancelled first.
    pub(super) async fn apply<F: Future + Unpin>(self, mut call: F) -> Option<F::Output> {
        let mut polls_left = self.polls;
        poll_fn(|context| {
            if polls_left == 0 {
                return Poll::Ready(None);
            }
            polls_left -= 1;

            match call.poll_unpin(context) {
                Poll::Ready(output) => Poll::Ready(Some(output)),
                Poll::Pending if polls_left == 0 && self.when == When::AtOnce => Poll::Ready(None),
                Poll::Pending => Poll::Pending,
            }
        })
        .await
    }
}
