//! Subscribes to Pub/Sub channels on the current runtime's session.

use std::sync::Arc;

use fencelock_core::Moment;
use fencelock_store::{Clock, Outcome, StoreErrorKind};
use redis::Value;

use super::{Pool, call::Call};
use crate::{
    connection::{
        session::{ChannelGuard, NoResponse, Response},
        transport::subscribers::{ChannelKind, Subscriber},
    },
    error::{self, Failure},
    notice,
    protocol::{
        command::Command,
        request::{Admission, Order, Request, Resend},
    },
};

impl Pool {
    /// Subscribes to a new private channel on this runtime's connection.
    pub(crate) async fn listen(
        &self,
        kind: ChannelKind,
        channel: &[u8],
        subscriber: Arc<dyn Subscriber>,
        clock: &Clock,
        by: Moment,
    ) -> Result<ChannelGuard, NoResponse> {
        self.left(clock, by)?;
        let manager = self.manager()?;
        let call = Call::new(manager, &self.target);

        // Publish first, while the channel has no subscriber. If this user's scripts cannot
        // publish, no wakeup would ever arrive.
        let mut probe = Command::with_capacity(3, 64);
        probe.arg(kind.publish()).arg(channel).arg("");
        let _ = self.subscription_request(&call, probe, clock, by).await?;

        self.subscribe(&call, kind, (channel, subscriber), clock, by).await
    }

    /// Subscribes to another library's channel, without a trial message.
    pub(crate) async fn subscribe_external(
        &self,
        kind: ChannelKind,
        channel: &[u8],
        subscriber: Arc<dyn Subscriber>,
        clock: &Clock,
        by: Moment,
    ) -> Result<ChannelGuard, NoResponse> {
        self.left(clock, by)?;
        let manager = self.manager()?;
        let call = Call::new(manager, &self.target);
        self.subscribe(&call, kind, (channel, subscriber), clock, by).await
    }

    async fn subscribe(
        &self,
        call: &Call<'_>,
        kind: ChannelKind,
        (channel, subscriber): (&[u8], Arc<dyn Subscriber>),
        clock: &Clock,
        by: Moment,
    ) -> Result<ChannelGuard, NoResponse> {
        let mut command = Command::with_capacity(2, 64);
        command.arg(kind.subscribe()).arg(channel);

        let response = self.subscription_request(call, command, clock, by).await?;
        if !matches!(response.value, Value::Push { .. }) {
            let failure = error::decode_error(self.at(), "an invalid subscription confirmation");
            return Err(failure.into());
        }

        let subscription = call.listen(kind, channel, subscriber);
        subscription.ok_or_else(|| error::unreachable(self.at(), "the connection was lost").into())
    }

    /// Sends one step of a subscription. A failure has no effect, because no other client knows the
    /// channel.
    async fn subscription_request(
        &self,
        call: &Call<'_>,
        command: Command,
        clock: &Clock,
        by: Moment,
    ) -> Result<Response, NoResponse> {
        // A quarantined server may publish hand-offs that are not valid grants, so do not subscribe
        // there.
        let mut request = Request::command(command, Resend::Idempotent, Order::Any)
            .admission(Admission::Granting);

        match Box::pin(clock.timeout_at(by, self.follow(&mut request, call, None))).await {
            Some(Ok(response)) => Ok(response),
            Some(Err(failure)) => {
                if failure.kind == StoreErrorKind::Denied {
                    notice::once(self.at(), notice::NO_CHANNELS);
                }
                Err(Failure { outcome: Outcome::NotDone, ..failure }.into())
            }
            None => Err(call.overdue(clock.now()).into()),
        }
    }
}
