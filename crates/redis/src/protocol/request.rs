//! A command or script call, with the rules for routing, ordering and resending it.

use std::borrow::Cow;

use fencelock_core::{Incarnation, ListenerId};
use redis::Value;

use super::{
    acl,
    batching::{BatchEntry, Batching, Mark},
    command::{Command, Word},
    envelope::Tag,
    route::Route,
    script::{EvalSupport, Form, LoadedScripts, Script},
};
use crate::error::Failure;

/// Whether a request may be resent when its first copy may have executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resend {
    /// Resending is safe, for example because the token identifies a duplicate.
    Idempotent,
    /// A duplicate could do harm.
    Never,
}

/// Whether a request must not overtake those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    /// The request stays on the current connection even if that is silent, because a release must
    /// not overtake its acquire.
    Behind,
    /// The request may use a new connection.
    Any,
}

/// How the restart guard, if there is one, treats a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// The request grants nothing and is always sent.
    Any,
    /// The request is sent only to a server that has passed the guard.
    Granting,
    /// The request is always sent, with the server's run ID for its script to check.
    WithRunId,
}

/// Which servers' replies are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Trust {
    /// Only a primary's, because a replica may be stale.
    Primary,
    /// Any server's, because the request is about the topology.
    AnyRole,
}

/// A script call or command.
pub(crate) struct Request {
    /// The encoded command. A script call is stored as `EVALSHA`.
    command: Command,
    script: Option<&'static Script>,
    pub(crate) resend: Resend,
    pub(crate) order: Order,
    /// The request's destination in a cluster.
    pub(crate) route: Route,
    /// The listener for resulting wakeups. On a cluster it is subscribed to the slot first.
    pub(crate) listener: Option<ListenerId>,
    /// Whether `ASKING` precedes the request in the same write, for the target of a migration.
    pub(crate) asking: bool,
    pub(crate) admission: Admission,
    pub(crate) trust: Trust,
    /// Whether the request asks for a new lease, which a server that evicts keys must not grant.
    pub(crate) is_acquire: bool,
    /// Whether the reply must come with a recent count of the server's replicas.
    pub(crate) may_grant: bool,
    /// How many requests preceded the last copy of this one on its connection.
    pub(crate) position: u64,
    /// The server's run ID, sent as the last argument. It can differ between connections.
    run_id: Option<Incarnation>,
    /// The position of the key, if there is exactly one.
    first: Option<Mark>,
}

impl Request {
    /// Creates a request for a plain command.
    pub(crate) fn command(command: Command, resend: Resend, order: Order) -> Self {
        Self {
            command,
            script: None,
            resend,
            order,
            route: Route::Any,
            listener: None,
            asking: false,
            admission: Admission::Any,
            trust: Trust::Primary,
            is_acquire: false,
            may_grant: false,
            position: 0,
            run_id: None,
            first: None,
        }
    }

    /// Starts a script call. `sizes` gives the number and total bytes of the keys and arguments to
    /// come.
    pub(crate) fn script(script: &'static Script, keys: usize, sizes: (usize, usize)) -> Self {
        const HEAD_BYTES: usize = 64;

        let (words, bytes) = sizes;
        let mut command = Command::with_capacity(words + 3, bytes + HEAD_BYTES);
        command.arg("EVALSHA").arg(script.hash()).arg(keys);
        command.tag = Some(Tag::new());

        let first = if keys == 1 { command.mark() } else { None };
        let request = Self::command(command, Resend::Idempotent, Order::Any);
        Self { script: Some(script), first, ..request }
    }

    pub(crate) fn arg(&mut self, word: impl Word) -> &mut Self {
        self.command.arg(word);
        self
    }

    /// Lets a single-key call join a bundle with its arguments up to `until`. This has no effect on
    /// a cluster, where other requests use other slots.
    pub(crate) fn share(
        &mut self,
        script: &'static Script,
        operation: Option<u8>,
        until: Option<Mark>,
    ) {
        if !matches!(self.route, Route::Any) {
            return;
        }
        let Some(from) = self.first else { return };
        let Some(until) = until else { return };

        // A cancelled acquire must not be resent, because it could arrive after its own release.
        let survives_cancel = self.order == Order::Behind;
        let entry = BatchEntry { script, operation, survives_cancel, from, until };
        self.command.set_batching(Batching::Shared(entry));
    }

    /// Omits the check that the server is still a primary, which costs about as much as a short script.
    ///
    /// Use it only where the server itself rejects any call that could succeed on a replica.
    pub(crate) fn skip_role_check(&mut self) {
        self.command.tag = self.command.tag.map(Tag::without_role_check);
    }

    /// Returns the position after the last argument.
    pub(crate) fn mark(&self) -> Option<Mark> {
        self.command.mark()
    }

    pub(crate) fn resend(mut self, resend: Resend) -> Self {
        self.resend = resend;
        self
    }

    pub(crate) fn order(mut self, order: Order) -> Self {
        self.order = order;
        self
    }

    /// Returns whether the request is safe to resend.
    pub(crate) fn is_idempotent(&self) -> bool {
        self.resend == Resend::Idempotent
    }

    pub(crate) fn admission(mut self, admission: Admission) -> Self {
        self.admission = admission;
        self
    }

    pub(crate) fn is_script(&self) -> bool {
        self.script.is_some()
    }

    /// Returns the keys of a script call.
    pub(crate) fn keys(&self) -> Vec<&[u8]> {
        if !self.is_script() {
            return Vec::new();
        }

        let mut words = self.command.words().skip(KEY_COUNT_WORD);
        let digits = words.next().unwrap_or_default();
        let digits = std::str::from_utf8(digits).unwrap_or_default();
        let key_count = digits.parse().unwrap_or(0);
        words.take(key_count).collect()
    }

    /// Sets the run ID of the server that will receive the request.
    pub(crate) fn set_run_id(&mut self, run_id: Incarnation) {
        self.run_id = Some(run_id);
    }

    /// Returns the command for a connection, and whether it uses `EVAL`.
    pub(crate) fn on(
        &self,
        known: &LoadedScripts,
        allowed: &EvalSupport,
        form: Form,
    ) -> (Cow<'_, Command>, bool) {
        let mut command = Cow::Borrowed(&self.command);
        let mut by_text = false;
        if let Some(script) = self.script {
            if self.is_uncounted(script, allowed, form) {
                let text = script.text().replace(COUNTS, COUNTS_NOT);
                command = Cow::Owned(self.with_text(&text));
                by_text = true;
            } else if self.chooses_text(script, known, allowed, form) {
                command = Cow::Owned(self.with_text(script.text()));
                by_text = true;
            }
        }

        if let Some(run_id) = &self.run_id {
            // Append to a copy, because a resend may reach another incarnation.
            command.to_mut().arg(run_id.as_str()).set_batching(Batching::None);
        }
        (command, by_text)
    }

    /// Decides whether to send the script's text. A first use records the script in `known`.
    fn chooses_text(
        &self,
        script: &Script,
        known: &LoadedScripts,
        allowed: &EvalSupport,
        form: Form,
    ) -> bool {
        match form {
            Form::Text => true,
            Form::Hash => false,
            Form::Usual => match allowed.get() {
                EvalSupport::TEXT_ONLY => true,
                EvalSupport::HASH_ONLY => false,
                // After `ASKING` the text may be modified, so do not record the script as loaded.
                _ if self.asking => !known.has(script),
                _ => {
                    let was_loaded = known.add(script);
                    !was_loaded
                }
            },
        }
    }

    /// Updates the set of loaded scripts from a reply.
    pub(crate) fn learn(&self, known: &LoadedScripts, by_text: bool, value: &Value) {
        let Some(script) = self.script else { return };
        match value {
            Value::ServerError(refused) if refused.code() == "NOSCRIPT" => known.clear(),
            // The server may have rejected the call before loading the script.
            Value::ServerError(_) if by_text => known.remove(script),
            _ if by_text && !self.asking => {
                known.add(script);
            }
            _ => {}
        }
    }

    /// Builds the request that identifies a missing permission, if the failure does not name it.
    pub(crate) fn permission_check(&self, failure: &Failure) -> Option<Request> {
        const KEY: usize = 3;
        let has_keys = self.command.words().nth(KEY_COUNT_WORD) != Some(b"0");
        let key = if has_keys { self.command.words().nth(KEY) } else { None };

        let script = self.script?;
        let request = acl::request(failure, script.body, key)?;
        Some(Request { route: self.route.clone(), asking: self.asking, ..request })
    }

    /// Returns whether the script must be modified because the subscribers are on another node.
    fn is_uncounted(&self, script: &Script, allowed: &EvalSupport, form: Form) -> bool {
        let may_send_text = match form {
            Form::Text => true,
            Form::Hash => false,
            Form::Usual => allowed.get() != EvalSupport::HASH_ONLY,
        };
        self.asking && may_send_text && script.text().contains(COUNTS)
    }

    /// Returns this call as `EVAL` with the given text.
    fn with_text(&self, text: &str) -> Command {
        self.command.with_head(["EVAL", text])
    }
}

/// The script line that enables subscriber counts, and its replacement for the target of a
/// migration. See `line.lua`.
const COUNTS: &str = "local counts = true";

const COUNTS_NOT: &str = "local counts = false";

/// The position of the number of keys in a script call, after `EVALSHA` and the hash.
const KEY_COUNT_WORD: usize = 2;
