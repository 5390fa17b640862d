//! Renews leases in batches.
//!
//! Most leases in a batch have a single name and identical parameters. The request therefore sends
//! those parameters once, and the reply omits ordinary successes. See `renew.lua`.

use std::collections::HashSet;

use fencelock_core::{
    AcquireRequest, ListenerId, Moment, RenewRequest, Renewed, Retain, StoreTime, Token, Ttl,
};
use fencelock_store::{StoreResult, fork::Lazy};

use super::{UNKNOWN_CODE, ahead_us, calls, listener_digits, mark_unattended, retain_ms};
use crate::{
    connection::Response,
    executor::{Batch, Executor},
    protocol::{
        command::{digits, ttl_digits},
        reply::{DecodeError, Fields},
        request::Request,
        script::{Script, script},
    },
};

pub(super) static SCRIPT: Lazy<Script> =
    script!("native/clock.lua", "native/keep.lua", RECORDS, "native/renew.lua");

pub(crate) async fn renew(
    executor: &Executor,
    batch: &[RenewRequest],
    by: Moment,
) -> StoreResult<Vec<Renewed>> {
    let Some(asked) = calls::within_max_ttl(executor, batch)? else {
        let batch = Batch::new(batch);
        return executor.renew_in_chunks(&batch, by, |part| step(executor, part, by)).await;
    };

    let within_max_ttl = Batch::new(&asked);
    let reply =
        executor.renew_in_chunks(&within_max_ttl, by, |part| step(executor, part, by)).await?;

    Ok(reply.map(|answers| with_unasked(batch, &asked, answers)))
}

/// Returns an answer for each request in `batch`, with `Unknown` for those missing from `asked`.
fn with_unasked(
    batch: &[RenewRequest],
    asked: &[RenewRequest],
    answers: Vec<Renewed>,
) -> Vec<Renewed> {
    let mut answers = asked.iter().zip(answers).peekable();
    let mut all = Vec::with_capacity(batch.len());
    for request in batch {
        match answers.next_if(|(asked, _)| asked.token == request.token) {
            Some((_, answer)) => all.push(answer),
            None => all.push(Renewed::Unknown),
        }
    }
    all
}

async fn step(executor: &Executor, part: &[RenewRequest], by: Moment) -> StoreResult<Vec<Renewed>> {
    let renewals = RenewalBatch::new(part);
    let mut call = renewals.build(executor);
    let response = executor.execute(&mut call, by).await?;

    let mut refused = None;
    let reply = renewals.read(executor, &response, &mut refused)?;

    if let Some(text) = refused
        && executor.embedded_error(&text).voids(&reply.answer)
    {
        return Err(Box::pin(executor.explain_embedded_error(&call, &text, by)).await);
    }
    Ok(reply)
}

/// Returns whether a batch with mixed parameters repeats a token, and so must not be reordered.
fn must_keep_order(batch: &[RenewRequest]) -> bool {
    let first = batch.first().and_then(plain_parameters);
    let is_one_plain_group =
        first.is_some() && batch.iter().all(|request| plain_parameters(request) == first);
    if is_one_plain_group {
        return false;
    }

    let mut seen = HashSet::with_capacity(batch.len());
    for request in batch {
        let is_new = seen.insert(request.token);
        if !is_new {
            return true;
        }
    }
    false
}

/// The leases of one script call, in the order in which they are sent.
pub(super) struct RenewalBatch<'a> {
    leases: Vec<Lease<'a>>,
    /// The number of leading leases that only need extending.
    plain: usize,
}

#[derive(Clone, Copy)]
struct Lease<'a> {
    request: &'a RenewRequest,
    /// The lease's position in the caller's batch.
    index: usize,
}

/// The parts of a batch, in the order that the script takes them.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Section {
    Plain,
    Others,
}

impl<'a> RenewalBatch<'a> {
    pub(super) fn new(part: &'a [RenewRequest]) -> Self {
        let asked = part.iter().enumerate().map(|(index, request)| Lease { request, index });
        let mut leases: Vec<_> = asked.collect();
        if must_keep_order(part) {
            return Self { leases, plain: 0 };
        }

        // Group equal parameters with a stable sort. The batch is usually sorted already.
        leases.sort_by_key(|Lease { request, .. }| {
            let parameters = plain_parameters(request);
            let section = if parameters.is_some() { Section::Plain } else { Section::Others };
            (section, parameters)
        });
        let plain = leases.partition_point(|lease| is_plain(lease.request));
        Self { leases, plain }
    }

    fn build(&self, executor: &Executor) -> Request {
        /// The prefix of a held record; see `acquire.lua`.
        const HELD: &[u8] = b"fl2mh";
        const END_OF_GROUPS: &[u8] = b"0";
        const ARGUMENT_BYTES: usize = 48;
        const COMMON_ARGUMENTS: usize = 5;
        const ARGUMENTS_PER_OTHER: usize = 5;

        let names = self.leases.iter().flat_map(|lease| lease.request.names.iter());
        let (plain, others) = self.leases.split_at(self.plain);
        let arguments = COMMON_ARGUMENTS + plain.len() + ARGUMENTS_PER_OTHER * others.len();
        let mut call = executor.script_on(&SCRIPT, names, arguments, arguments * ARGUMENT_BYTES);
        // The keeper has a single listener.
        call.listener = others.iter().find_map(|lease| lease.request.listener);
        call.arg(ahead_us().as_bytes());

        let is_alike = |one: &Lease<'_>, next: &Lease<'_>| {
            one.request.ttl == next.request.ttl && one.request.retain == next.request.retain
        };
        for group in plain.chunk_by(is_alike) {
            let Some(Lease { request, .. }) = group.first() else { continue };
            call.arg(group.len().to_string().as_bytes());
            call.arg(&ttl_digits(request.ttl));
            call.arg(retain_ms(request.retain).as_bytes());

            let mut record_prefix = [0; HELD.len() + Token::HEX_CHARACTERS];
            record_prefix[..HELD.len()].copy_from_slice(HELD);
            for Lease { request, .. } in group {
                record_prefix[HELD.len()..].copy_from_slice(&request.token.to_hex());
                call.arg(&record_prefix);
            }
        }

        call.arg(END_OF_GROUPS);
        for Lease { request, .. } in others {
            call.arg(request.names.len().to_string().as_bytes());
            call.arg(&request.token.to_hex());
            call.arg(&ttl_digits(request.ttl));
            call.arg(retain_ms(request.retain).as_bytes());
            call.arg(&rest(request));
        }
        call
    }

    /// Decodes the results. A server error for a single lease is stored in `refused`.
    pub(super) fn read(
        &self,
        executor: &Executor,
        response: &Response,
        refused: &mut Option<String>,
    ) -> StoreResult<Vec<Renewed>> {
        let decoded = Fields::new(&response.value).and_then(|fields| self.decode(fields, refused));
        let (answers, at) = decoded.map_err(|invalid| executor.decode_error(invalid))?;
        Ok(response.reply(answers).at(at))
    }

    fn decode(
        &self,
        mut fields: Fields<'_>,
        refused: &mut Option<String>,
    ) -> Result<(Vec<Renewed>, StoreTime), DecodeError> {
        const INVALID: DecodeError = DecodeError("renewal results that do not match the request");

        let at = fields.time()?;
        if fields.count()? != self.leases.len() {
            return Err(INVALID);
        }

        let mut answers = vec![Renewed::Unknown; self.leases.len()];
        for Lease { request, index } in &self.leases[..self.plain] {
            answers[*index] = Renewed::extended(request.ttl.as_duration());
        }

        // Results arrive in order, and every lease that is not plain must have one.
        let mut previous = 0;
        let mut unanswered = self.leases.len() - self.plain;
        while !fields.is_empty() {
            let number = fields.count()?;
            let length = fields.count()?;
            let mut result = Fields::of(fields.take(length)?);

            if number <= previous {
                return Err(INVALID);
            }
            previous = number;

            // The script numbers the leases from 1.
            let position = number - 1;
            let lease = self.leases.get(position).ok_or(INVALID)?;
            let letter = result.letter()?;
            answers[lease.index] = decode(letter, result, at, refused)?;

            let is_plain = position < self.plain;
            if !is_plain {
                unanswered -= 1;
            }
        }

        if unanswered > 0 {
            return Err(INVALID);
        }
        Ok((answers, at))
    }
}

/// Returns whether the lease only needs extending.
fn is_plain(request: &RenewRequest) -> bool {
    request.names.len() == 1
        && request.listener.is_none()
        && request.reserve == 0
        && !request.unattended
}

/// Returns the parameters by which leases are grouped, if this one only needs extending.
fn plain_parameters(request: &RenewRequest) -> Option<(Ttl, Retain)> {
    if is_plain(request) { Some((request.ttl, request.retain)) } else { None }
}

/// Encodes the changes other than the new expiry.
fn rest(request: &RenewRequest) -> Vec<u8> {
    let mut rest = Vec::with_capacity(5 + ListenerId::DIGITS);
    let reserve = request.reserve.min(AcquireRequest::MAX_RESERVE);
    rest.extend_from_slice(&digits::<4>(u64::from(reserve)));
    rest.push(mark_unattended(request.unattended));
    if request.listener.is_some() {
        rest.extend_from_slice(&listener_digits(request.listener));
    }
    rest
}

fn decode(
    letter: u8,
    mut fields: Fields<'_>,
    at: StoreTime,
    refused: &mut Option<String>,
) -> Result<Renewed, DecodeError> {
    match letter {
        b'k' => {
            let remaining = fields.lease()?.remaining(at);
            let last_fence = fields.fencing_token()?;
            let revoked = fields.flag()?;
            let waiting = fields.waiting()?;
            Ok(Renewed::Extended { remaining, last_fence, revoked, waiting })
        }
        b'n' => Ok(Renewed::NotHeld(fields.not_held()?)),
        b'e' => {
            *refused = Some(fields.text());
            Ok(Renewed::Unknown)
        }
        _ => Err(UNKNOWN_CODE),
    }
}
