//! One connection to one Sentinel: its events and its queries.
//!
//! Only `SENTINEL GET-MASTER-ADDR-BY-NAME` is required. Every other command may be denied.

use std::{sync::Arc, time::Duration};

use fencelock_store::rt;
use futures_util::future::join_all;
use redis::Value;

use super::{
    failures,
    promotion::Promotion,
    view::{Address, Phase, Report},
};
use crate::{
    config::url::RedisUrl,
    connection::transport::{
        handshake,
        pipeline::{PendingReply, Pipeline},
        subscribers::{Subscriber, Subscribers},
    },
    error::{self, Contact, Failure},
    protocol::{command::Command, reply},
};

/// The events that announce a step of a failover.
const CHANNELS: [&str; 7] = [
    "+try-failover",
    "+elected-leader",
    "+selected-slave",
    "+promoted-slave",
    "+switch-master",
    "-failover-abort-no-good-slave",
    "-failover-abort-slave-timeout",
];

/// Generous, because events are missed while reconnecting.
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

/// A reason to query the Sentinel again, with the new phase if the event implies one.
pub(super) type Event = Option<Phase>;

/// Another Sentinel of the service.
pub(super) struct Peer {
    pub(super) address: Address,
    pub(super) id: String,
}

/// An open connection to a Sentinel.
pub(super) struct SentinelClient<'a> {
    pipeline: Pipeline,
    reply_timeout: Duration,
    service: &'a str,
    at: &'a str,
}

impl<'a> SentinelClient<'a> {
    /// Connects to a Sentinel. Events go to `events` after [`subscribe`](Self::subscribe).
    pub(super) async fn open(
        url: &RedisUrl,
        service: &'a str,
        at: &'a str,
        events: &rt::sync::mpsc::UnboundedSender<Event>,
    ) -> Result<Self, Failure> {
        let limit = url.network.sentinel_timeout;
        let queries = handshake::Queries::default();
        let opening = handshake::connect(url, &url.endpoint, queries, limit, Contact::First, at);
        let stream = opening.await?.stream;

        let subscribers = Arc::<Subscribers>::default();
        for channel in CHANNELS {
            let subscriber =
                EventForwarder { channel, service: service.into(), events: events.clone() };
            subscribers.add(channel.into(), Arc::new(subscriber));
        }

        Ok(Self {
            pipeline: Pipeline::new(stream, subscribers),
            reply_timeout: limit.max(REPLY_TIMEOUT),
            service,
            at,
        })
    }

    /// Subscribes to the failover events. Returns `false` if any of them is denied.
    pub(super) async fn subscribe(&self) -> bool {
        let subscribe =
            |channel| self.reply(self.pipeline.send(Command::new("SUBSCRIBE").arg(channel)));
        let replies = join_all(CHANNELS.map(subscribe)).await;
        replies.iter().all(|reply| matches!(reply, Ok(Value::Push { .. })))
    }

    /// Checks the ID of a discovered Sentinel, whose address may since belong to another deployment.
    pub(super) async fn verify(&self, id: &str) -> Result<(), Failure> {
        let own = self.reply(self.pipeline.send(Command::new("SENTINEL").arg("MYID"))).await?;
        match text(&own) {
            Some(own) if own != id => Err(error::unreachable(self.at, "its ID has changed")),
            _ => Ok(()),
        }
    }

    /// Lists the other Sentinels that this one can reach.
    pub(super) async fn peers(&self) -> Vec<Peer> {
        let listing = self.reply(self.send("SENTINELS")).await.unwrap_or_default();
        let peers = reply::list(&listing).unwrap_or_default();

        let mut reachable = Vec::new();
        for peer in peers {
            if !has_flag(peer, "s_down")
                && let Some(address) = address_of(peer)
                && let Some(id) = field(peer, "runid")
            {
                reachable.push(Peer { address, id: id.to_owned() });
            }
        }
        reachable
    }

    /// Queries the state of the service. `known` supplies the phase where only events reveal it.
    pub(super) async fn report(
        &self,
        known: Option<&Report>,
        promotion: &mut Promotion,
    ) -> Result<Report, Failure> {
        let asked = rt::boottime_now();
        // In this order, an old address is never paired with a new epoch.
        let state_query = self.send("MASTER");
        let address_query = self.send("GET-MASTER-ADDR-BY-NAME");
        let state = self.reply(state_query).await?;
        let address = self.reply(address_query).await?;
        let primary = self.primary(&address)?;

        let known_phase = match known {
            Some(known) if known.primary == primary => known.phase.clone(),
            _ => Phase::Stable,
        };
        let Some(epoch) = field(&state, "config-epoch").and_then(|epoch| epoch.parse().ok()) else {
            return Ok(Report { epoch: 0, primary, phase: known_phase });
        };

        let phase = self.phase(&state, known_phase, promotion).await?;
        if failover_step(&state) != "wait_promotion" {
            promotion.idle(asked);
        }
        Ok(Report { epoch, primary, phase })
    }

    /// Derives the phase from the reply to `SENTINEL MASTER`. Some steps need a further query.
    async fn phase(
        &self,
        state: &Value,
        known: Phase,
        promotion: &mut Promotion,
    ) -> Result<Phase, Failure> {
        match failover_step(state) {
            "none" | "reconf_slaves" | "update_config" => Ok(Phase::Stable),
            "wait_start" => self.phase_before_start(state).await,
            "select_slave" => Ok(Phase::Selecting),
            step => self.phase_after_selection(step, known, promotion).await,
        }
    }

    /// Returns the phase of a failover that is waiting to start.
    async fn phase_before_start(&self, state: &Value) -> Result<Phase, Failure> {
        // An isolated Sentinel starts elections that it cannot win, and one in TILT mode accepts
        // a forced failover without starting it. Two more steps precede any promotion.
        let is_starting = has_flag(state, "force_failover") && self.is_acting().await?;
        if is_starting { Ok(Phase::Selecting) } else { Ok(Phase::Stable) }
    }

    /// Asks which replica was selected, and returns the phase of its promotion.
    async fn phase_after_selection(
        &self,
        step: &str,
        known: Phase,
        promotion: &mut Promotion,
    ) -> Result<Phase, Failure> {
        let listing = self.reply(self.send("REPLICAS")).await?;
        let replicas = reply::list(&listing).unwrap_or_default();
        let selected = replicas.iter().find(|replica| has_flag(replica, "promoted"));

        if step == "wait_promotion" {
            let is_refused = promotion.is_refused(selected.and_then(info_age), rt::boottime_now());
            if is_refused {
                return Ok(Phase::Stable);
            }
        }

        if let Some(replica) = selected.and_then(address_of) {
            return Ok(Phase::Promoting(replica));
        }
        match known {
            Phase::Promoting(_) => Ok(known),
            Phase::Stable | Phase::Selecting => Ok(Phase::Selecting),
        }
    }

    /// Returns whether the Sentinel reports that it is not in TILT mode.
    async fn is_acting(&self) -> Result<bool, Failure> {
        let info = self.reply(self.pipeline.send(Command::new("INFO").arg("sentinel"))).await?;
        let info: String = redis::from_redis_value(info).unwrap_or_default();
        Ok(info.lines().any(|line| line == "sentinel_tilt:0"))
    }

    fn primary(&self, value: &Value) -> Result<Address, Failure> {
        match value {
            Value::Nil => Err(failures::unknown_service(self.at)),
            Value::ServerError(refused) => {
                Err(error::from_server(refused.code(), refused.details().unwrap_or(""), self.at))
            }
            _ => address_in_list(value)
                .ok_or_else(|| error::unreachable(self.at, "it sent an invalid address")),
        }
    }

    fn send(&self, subcommand: &str) -> PendingReply<'_> {
        self.pipeline.send(Command::new("SENTINEL").arg(subcommand).arg(self.service))
    }

    async fn reply(&self, pending: PendingReply<'_>) -> Result<Value, Failure> {
        match rt::timeout(self.reply_timeout, pending).await {
            Some(reply) => reply.map_err(|broken| error::from_transport(&broken, self.at)),
            None => Err(error::unreachable(self.at, "timed out")),
        }
    }
}

/// Forwards the events of one channel that concern the service.
struct EventForwarder {
    channel: &'static str,
    service: String,
    events: rt::sync::mpsc::UnboundedSender<Event>,
}

impl Subscriber for EventForwarder {
    fn on_message(&self, message: &[u8]) {
        let message = String::from_utf8_lossy(message);
        let words: Vec<_> = message.split(' ').collect();
        let (service, event) = match (self.channel, &words[..]) {
            ("+switch-master", [service, ..])
            | ("+try-failover", [_, service, ..])
            | ("+promoted-slave", [.., "@", service, _, _]) => (service, None),
            ("+elected-leader", [_, service, ..]) => (service, Some(Phase::Selecting)),
            ("+selected-slave", [_, _, host, port, "@", service, ..]) => {
                (service, address(host, port).map(Phase::Promoting))
            }
            (channel, [_, service, ..]) if channel.starts_with("-failover-abort") => {
                (service, Some(Phase::Stable))
            }
            _ => return,
        };

        if *service == self.service {
            let _client_closed = self.events.send(event);
        }
    }

    fn broken(&self) {
        let _client_closed = self.events.send(None);
    }
}

fn text(value: &Value) -> Option<&str> {
    let bytes = reply::bytes(value).ok()?;
    std::str::from_utf8(bytes).ok()
}

fn field<'v>(instance: &'v Value, name: &str) -> Option<&'v str> {
    let mut fields = instance.as_map_iter()?;
    let (_, value) = fields.find(|(key, _)| text(key) == Some(name))?;
    text(value)
}

fn failover_step(state: &Value) -> &str {
    field(state, "failover-state").unwrap_or("none")
}

fn has_flag(instance: &Value, flag: &str) -> bool {
    field(instance, "flags").is_some_and(|flags| flags.split(',').any(|set| set == flag))
}

/// Returns how long ago a connected instance reported that it is a replica.
fn info_age(instance: &Value) -> Option<Duration> {
    let is_replica = matches!(field(instance, "role-reported"), Some("slave" | "replica"));
    if !is_replica || has_flag(instance, "disconnected") {
        return None;
    }

    let millis = field(instance, "info-refresh")?.parse().ok()?;
    Some(Duration::from_millis(millis))
}

fn address_in_list(value: &Value) -> Option<Address> {
    let Ok([host, port]) = reply::list(value) else { return None };
    let host = text(host)?;
    let port = text(port)?;
    address(host, port)
}

fn address_of(instance: &Value) -> Option<Address> {
    let host = field(instance, "ip")?;
    let port = field(instance, "port")?;
    address(host, port)
}

fn address(host: &str, port: &str) -> Option<Address> {
    let port = port.parse().ok()?;
    if host.is_empty() || port == 0 {
        return None;
    }
    Some((host.to_owned(), port))
}
