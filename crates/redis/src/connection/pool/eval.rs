//! Sends a request, resending it after a broken connection and switching between `EVAL` and
//! `EVALSHA` as the server requires.

use fencelock_store::{Outcome, StoreErrorKind};
use redis::Value;

use super::call::{Call, Received, SendError};
use crate::{
    connection::session::Response,
    error::{self, Failure},
    protocol::{
        acl,
        request::{Request, Resend},
        script::{EvalSupport, Form},
    },
};

impl Request {
    /// Executes the request and converts a server error into a failure. `first` is the result of a
    /// copy that was already sent.
    pub(super) async fn send(
        &mut self,
        call: &Call<'_>,
        first: Option<Received>,
    ) -> Result<Response, Failure> {
        let mut response = send_with_retry(call, self, Form::Usual, first).await?;

        if let Some(form) = self.other_form(&response) {
            let rejected = response;
            // Even if this copy fails, an earlier one may have executed.
            let allow_for_resend = |mut failure: Failure| {
                if rejected.resent {
                    failure.outcome = Outcome::Unknown;
                }
                failure
            };

            // Boxed, because this rare path would double the size of the future.
            response = Box::pin(send_with_retry(call, self, form, None))
                .await
                .map_err(allow_for_resend)?;
            response.resent |= rejected.resent;
            learn_support(call, form, &rejected.value, &response.value)
                .map_err(allow_for_resend)?;
        }

        if !matches!(response.value, Value::ServerError(_)) {
            return Ok(response);
        }

        let mut failure = self.failure(&response.value, call);
        if let Some(mut request) = self.permission_check(&failure)
            && let Ok(permissions) =
                Box::pin(send_with_retry(call, &mut request, Form::Text, None)).await
        {
            failure = acl::named(failure, &permissions.value, call.at());
        }

        if response.resent {
            // This copy was rejected, but the outcome of the first is unknown.
            failure.outcome = Outcome::Unknown;
        }
        Err(failure)
    }

    /// Returns the form to retry with if the server could not run the first one. Earlier refusals
    /// do not rule out a form, because permissions can change on an open connection.
    fn other_form(&self, response: &Response) -> Option<Form> {
        if !self.is_script() {
            return None;
        }
        let Value::ServerError(refused) = &response.value else { return None };

        if response.by_text {
            refuses(&response.value, "eval").then_some(Form::Hash)
        } else if refused.code() == "NOSCRIPT" || refuses(&response.value, "evalsha") {
            Some(Form::Text)
        } else {
            None
        }
    }

    fn failure(&self, value: &Value, call: &Call<'_>) -> Failure {
        let Value::ServerError(refused) = value else {
            return error::decode_error(call.at(), "no error");
        };

        let text = refused.details().unwrap_or_default();
        let failure = error::from_server(refused.code(), text, call.at());
        if failure.retire {
            call.retire();
        }

        if !self.is_script() {
            return failure;
        }
        if refused.code() == "NOSCRIPT" {
            let message =
                format!("{} reported a missing script immediately after receiving it", call.at());
            let kind = StoreErrorKind::Protocol;
            return Failure { kind, outcome: Outcome::NotDone, message, ..failure };
        }
        if refuses(value, "eval") || refuses(value, "evalsha") {
            return no_eval(value, call.at());
        }
        failure
    }
}

/// Records which script commands the server allows, from its replies to the first copy of a request
/// and to a retry in `form`. Fails if the script cannot be loaded.
fn learn_support(
    call: &Call<'_>,
    form: Form,
    first: &Value,
    retried: &Value,
) -> Result<(), Failure> {
    let support = match (form, retried) {
        // The server allows `EVALSHA`, but the script cannot be loaded.
        (Form::Hash, Value::ServerError(refused)) if refused.code() == "NOSCRIPT" => {
            return Err(no_eval(first, call.at()));
        }
        (Form::Hash, _) if !refuses(retried, "evalsha") => EvalSupport::HASH_ONLY,
        (Form::Text, _) if !refuses(retried, "eval") => {
            if refuses(first, "evalsha") {
                EvalSupport::TEXT_ONLY
            } else {
                EvalSupport::BOTH
            }
        }
        _ => return Ok(()),
    };

    call.allowed().set(support);
    Ok(())
}

/// Sends a request, and resends an idempotent one if the connection breaks. `first` is the result
/// of a copy that was already sent. A server error counts as a response.
async fn send_with_retry(
    call: &Call<'_>,
    request: &mut Request,
    form: Form,
    mut first: Option<Received>,
) -> Result<Response, Failure> {
    let mut resent = false;
    loop {
        let sent = match first.take() {
            Some(Received { session, by_text, reply }) => {
                call.receive(&session, request, by_text, reply).await
            }
            None => call.send(request, form).await,
        };

        match sent {
            Ok(response) => return Ok(Response { resent, ..response }),
            // Resend only once: a second break within one call is unlikely to be transient.
            Err(SendError::Broken(_)) if request.resend == Resend::Idempotent && !resent => {
                resent = true;
            }
            Err(SendError::Broken(failure)) => return Err(failure),
            // This copy was not sent, but an earlier one may have executed.
            Err(SendError::Unusable(failure)) if resent => {
                return Err(Failure { outcome: Outcome::Unknown, ..failure });
            }
            Err(SendError::Unusable(failure)) => return Err(failure),
        }
    }
}

/// Builds the error for a server that does not allow scripts.
fn no_eval(value: &Value, at: &str) -> Failure {
    let cause = match value {
        Value::ServerError(refused) => refused.code().to_owned(),
        _ => String::new(),
    };
    Failure {
        kind: StoreErrorKind::Denied,
        outcome: Outcome::NotDone,
        message: format!("{at} does not allow EVAL, which fencelock needs; grant +eval +evalsha"),
        cause,
        retire: false,
        is_too_soon: false,
        is_refusal: false,
        is_answered: false,
        is_unreached: false,
        init_advice: None,
        permission_unknown: false,
    }
}

/// Returns whether the reply rejects `command` as unknown or denied.
fn refuses(value: &Value, command: &str) -> bool {
    let Value::ServerError(refused) = value else { return false };
    let text = refused.details().unwrap_or_default();
    let before = text.split(", with args").next().unwrap_or_default();
    let mut words = before.split(|c: char| !c.is_ascii_alphanumeric());

    let says_no = refused.code() == "NOPERM" || before.contains("unknown command");
    says_no && words.any(|word| word.eq_ignore_ascii_case(command))
}
