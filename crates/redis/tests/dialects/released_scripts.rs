//! Calls the native scripts of the last release, as its clients do.

use std::{fs, path::Path, process::Command};

use fencelock_core::{AcquireRequest, Mode, ReleaseRequest, RenewRequest, Retain, StoreTime};
use fencelock_store::conformance::differential::call::Request;
use fencelock_testkit::RedisServer;

use crate::{
    differential::layout::encode_mode,
    support::{native, query, take, token},
};

const NO_DEADLINE: &str = "9999999999999999";
const ZEROS: &str = "0000000000000000";
const AHEAD_US: &str = "10000000";

/// The scripts of one release.
pub(crate) struct Release {
    acquire: redis::Script,
    join: redis::Script,
    release: redis::Script,
    renew: redis::Script,
}

/// Returns the files in the first `call` of `source`, with its preludes expanded.
fn files<'a>(source: &'a str, call: &str, preludes: &'a str) -> Vec<&'a str> {
    let (_, rest) = source.split_once(call).expect("the source has the call");
    let (list, _) = rest.split_once(')').expect("the list ends");
    let expand = |fragment: &'a str| match fragment.strip_prefix('"') {
        Some(file) => vec![file.trim_end_matches('"')],
        None => {
            let (_, rule) = preludes.split_once(&format!("({fragment}) =>")).expect("a prelude");
            files(rule, "lua!(", preludes)
        }
    };
    list.split(',').map(str::trim).filter(|it| !it.is_empty()).flat_map(expand).collect()
}

impl Release {
    /// Reads the last release from the git history.
    pub(crate) fn last() -> Self {
        let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../testing/released");
        let output = Command::new(program).output().expect("testing/released runs");
        assert!(output.status.success(), "{output:?}");

        let folder = String::from_utf8(output.stdout).expect("text");
        Self::read(Path::new(folder.trim()))
    }

    fn read(folder: &Path) -> Self {
        let source = folder.join("crates/redis/src");
        let read = |path: &str| fs::read_to_string(source.join(path)).expect("the file exists");
        let envelope = read("scripts/envelope.lua");
        let preludes = read("protocol/prelude.rs");

        // The first `script!` of an operation's module lists the script's files.
        let script = |operation: &str| {
            let module = read(&format!("dialects/native/{operation}.rs"));
            let files = files(&module, "script!(", &preludes);
            let body: String = files.iter().map(|file| read(&format!("scripts/{file}"))).collect();
            redis::Script::new(&format!(
                "local wrote local function main() {body}\nend\n{envelope}"
            ))
        };

        Self {
            acquire: script("acquire"),
            join: script("join"),
            release: script("release"),
            renew: script("renew"),
        }
    }

    /// Sends an acquire, a release or one renewal, without a listener. Returns the server's time
    /// and the result code, or `None` for any other request.
    pub(crate) fn send(
        &self,
        connection: &mut redis::Connection,
        key: &str,
        request: &Request,
    ) -> Option<(StoreTime, char)> {
        const TIME_DIGITS: usize = 16;
        /// A renewal's result follows three counts of four digits.
        const RENEWAL_CODE: usize = TIME_DIGITS + 12;
        let (script, arguments, code_at) = match request {
            Request::Acquire(request) if request.mode == Mode::Exclusive => {
                (&self.acquire, acquire_arguments(request), TIME_DIGITS)
            }
            Request::Acquire(request) => (&self.join, acquire_arguments(request), TIME_DIGITS),
            Request::Release(request) => (&self.release, release_arguments(request), TIME_DIGITS),
            Request::Renew(batch) => (&self.renew, renew_arguments(&batch[0]), RENEWAL_CODE),
            _ => return None,
        };

        let tagged: String =
            script.key(key).arg(arguments).arg("!").invoke(connection).expect("a reply");
        let reply = tagged.strip_prefix('!').expect("the tag");

        let at = StoreTime::from_micros(reply[..TIME_DIGITS].parse().expect("a time"));
        Some((at, char::from(reply.as_bytes()[code_at])))
    }
}

fn millis(retain: Retain) -> u128 {
    retain.as_duration().as_millis()
}

fn marks(unattended: bool) -> char {
    if unattended { '2' } else { '0' }
}

fn acquire_arguments(request: &AcquireRequest) -> Vec<String> {
    let (ttl, retain) = (request.ttl.as_millis(), millis(request.retain));
    let (claim, live) = request
        .place
        .map_or((0, 0), |place| (place.claim.as_millis().min(ttl), place.live.as_millis()));
    let token = request.token.reveal().to_string();
    let metadata = request.metadata.as_bytes().escape_ascii();
    let lease = format!("{ttl:08}{ZEROS}{}{metadata}", marks(request.unattended));
    let barging = u8::from(request.barging);
    let entry = format!("{claim:08}{live:08}{retain:010}{barging}00001fencelock:!wake:");
    if request.mode == Mode::Exclusive {
        let life = u128::from(ttl) + retain + 2;
        return vec![token, life.to_string(), lease, NO_DEADLINE.into(), entry];
    }
    let mode = encode_mode(&request.mode);
    vec![
        token,
        retain.to_string(),
        lease,
        NO_DEADLINE.into(),
        entry,
        ZEROS.into(),
        mode,
        AHEAD_US.into(),
    ]
}

fn release_arguments(request: &ReleaseRequest) -> Vec<String> {
    vec![request.token.reveal().to_string(), (millis(request.retain) + 2).to_string()]
}

fn renew_arguments(request: &RenewRequest) -> Vec<String> {
    let (end_of_groups, names) = ("0", "1");
    vec![
        AHEAD_US.into(),
        end_of_groups.into(),
        names.into(),
        request.token.reveal().to_string(),
        format!("{:08}", request.ttl.as_millis()),
        millis(request.retain).to_string(),
        format!("0000{}", marks(request.unattended)),
    ]
}

/// The current source becomes the next release, so [`Release::read`] must understand it.
#[tokio::test]
async fn script_read_from_the_current_source_is_the_one_sent() {
    let current = Release::read(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../.."));
    let server = RedisServer::start();
    let _ = take(&native(&server), "k", token()).await;
    let cached: Vec<bool> = query(&server, &["SCRIPT", "EXISTS", current.acquire.get_hash()]);
    assert_eq!(cached, [true]);
}
