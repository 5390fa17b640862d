//! A short-lived connection for diagnostics, which accepts a server of any role or version.

use std::{sync::Arc, time::Duration};

use fencelock_core::Moment;
use fencelock_store::rt;
use redis::Value;

use super::{handshake, pipeline::Pipeline};
use crate::{
    config::url::RedisUrl,
    error::{self, Contact, Failure},
    protocol::command::Command,
};

/// Limits one step unless the URL allows more, so that a frozen server leaves time for the others.
const STEP: Duration = Duration::from_secs(3);

/// A connection to one server or Sentinel.
pub(crate) struct Probe {
    pipeline: Pipeline,
    by: Moment,
    step: Duration,
}

impl Probe {
    /// Connects to the single endpoint of `url`. No call lasts beyond `by`.
    pub(crate) async fn open(url: &RedisUrl, by: Moment) -> Result<Self, Failure> {
        let step = url.request_timeout().unwrap_or_default().max(STEP);
        let at = url.to_string();
        let limit = url.network.dial_timeout.unwrap_or(step);

        let queries = handshake::Queries::default();
        let opening =
            Box::pin(handshake::connect(url, &url.endpoint, queries, limit, Contact::First, &at));
        let time_left = by.saturating_since(rt::boottime_now());
        let Some(opened) = rt::timeout(time_left, opening).await else {
            return Err(error::unreachable(&at, "timed out").of_connecting());
        };

        let handshake::Opened { stream, .. } = opened?;
        Ok(Self { pipeline: Pipeline::new(stream, Arc::default()), by, step })
    }

    /// Runs a command. The error is the server's message, or describes a transport failure.
    pub(crate) async fn call(&self, words: &[&str]) -> Result<Value, String> {
        let mut command = Command::with_capacity(words.len(), 128);
        for word in words {
            command.arg(*word);
        }

        let limit = self.by.saturating_since(rt::boottime_now()).min(self.step);
        match rt::timeout(limit, self.pipeline.send(&command)).await {
            Some(Ok(Value::ServerError(error))) => {
                Err(error::cut(error.code(), error.details().unwrap_or_default()))
            }
            Some(Ok(value)) => Ok(value),
            Some(Err(broken)) => Err(error::from_transport(&broken, "the server").message),
            None => Err("the request timed out".to_owned()),
        }
    }
}
