//! Option groups that several subcommands share.

use std::path::PathBuf;

use clap::Args;

use crate::base::names::NameEncoding;

#[derive(Debug, Args)]
pub(crate) struct ModeArgs {
    /// Take a shared (read) lock
    ///
    /// Readers run together, but never alongside an exclusive holder. Waiters are served in order.
    /// The dialects redisson-rw and symfony have no queue, so their readers can starve a writer.
    /// Shared locks have no fencing token. --shared=false selects an exclusive lock.
    #[arg(short, long, value_name = "true|false", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub(super) shared: Option<String>,
    /// Take an exclusive lock (the default)
    ///
    /// Overrides `shared`, `permits` and `limit` from the environment or a file.
    #[arg(short = 'x', short_alias = 'e', long, conflicts_with_all = ["shared", "permits", "limit"])]
    pub(super) exclusive: bool,
    /// Number of permits to take [default: 1]
    #[arg(long, value_name = "K", allow_hyphen_values = true)]
    pub(super) permits: Option<String>,
    /// Use a semaphore with N permits in total
    ///
    /// N is 1 to 1000000. The store keeps the first caller's limit until `resize` changes it, or the
    /// name has been idle for ten minutes. A command's permits must fit both that limit and its own.
    /// Waiters are served in order, whatever their permits and limits. Semaphores have no fencing
    /// token.
    ///
    /// Asking for more permits than the stored limit exits with 64, or 78 if the limit came from the
    /// environment or a file. While a name is in use as a semaphore, exclusive and shared requests
    /// exit with 75.
    ///
    /// Redisson's semaphores have no queue, so a request for many permits can starve. The dialect
    /// redisson-semaphore stores no limit, so a request for too many permits waits until --wait ends.
    #[arg(long, value_name = "N", allow_hyphen_values = true)]
    pub(super) limit: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct TtlArgs {
    /// Lease time to live [default: 30s]
    ///
    /// The lock expires this long after its last renewal. The range is 10ms (100ms for run and
    /// elect) to 24h. Durations look like 500ms, 1.5s, 10m or 1h30m.
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true)]
    pub(super) ttl: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct RequiredTtlArgs {
    /// Lease time to live (required)
    ///
    /// The lock expires after this long, so choose a time that outlasts the work. FENCELOCK_TTL or
    /// a configuration file can set it instead. The range is 10ms to 24h. Durations look like
    /// 500ms, 1.5s, 10m or 1h30m.
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true)]
    pub(super) ttl: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct WaitArgs {
    /// Maximum time to wait [default: no limit]
    ///
    /// A bare number means seconds, and 0 means --no-wait. Alias: --timeout.
    #[arg(short, long, alias = "timeout", value_name = "DURATION", allow_hyphen_values = true)]
    pub(super) wait: Option<String>,
    /// Fail instead of waiting if the lock is busy
    ///
    /// Aliases: --nonblock, --nb.
    #[arg(short = 'n', long, aliases = ["nonblock", "nonblocking", "nb"], conflicts_with = "wait")]
    pub(super) no_wait: bool,
    /// Exit code if the lock is busy [default: 75]
    ///
    /// With -E 0 and --quiet, a busy lock prints nothing.
    #[arg(short = 'E', long, value_name = "N", allow_hyphen_values = true)]
    pub(super) conflict_exit_code: Option<String>,
    /// Exit code if the lock's key contains other data [default: as -E]
    ///
    /// Such data may never expire. Set this with -E 0, so that a job is not skipped unnoticed.
    #[arg(long, value_name = "N", allow_hyphen_values = true, hide_short_help = true)]
    pub(super) foreign_exit_code: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct OutageArgs {
    /// Time to reach the store [default: 2s]
    ///
    /// Limits the retries until a primary first replies. Once any server has replied, even a
    /// Sentinel or a replica, an explicit wait applies instead. With --no-wait, a refused
    /// connection is retried only if you set this option.
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true, hide_short_help = true)]
    pub(super) connect_timeout: Option<String>,
    /// Initial lease after waiting in the queue
    ///
    /// A longer claim survives a longer store stall, but a frozen waiter delays the queue by its
    /// claim. The default is TTL/10 within 3s to 10s, or the whole TTL if that is at most 6s.
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true, hide_short_help = true)]
    pub(super) claim: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct SignalArgs {
    /// Signal the `group` (default) or `command`
    ///
    /// `group` forwards signals to the command's process group, and TERM or INT after a TERM kills
    /// it. `command` suits a server that manages its own workers: signals go to COMMAND alone, and
    /// HUP, USR1 and USR2 are ignored while waiting. A lost lock stops every process in either
    /// case.
    #[arg(long, value_name = "TARGET")]
    pub(super) forward_to: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct MetaArgs {
    /// Attach metadata for `show` (repeatable)
    ///
    /// Every client of the store can read it, so keep secrets out of it.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(super) meta: Vec<String>,
    /// Name the holder in `show`, `ls` and `top`
    #[arg(long, value_name = "TEXT")]
    pub(super) label: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct TokenArgs {
    /// Token from `acquire`, or - for stdin
    ///
    /// Defaults to FENCELOCK_TOKEN. Other local users can see a token passed on the command line.
    #[arg(long, value_name = "TOKEN", allow_hyphen_values = true)]
    pub(crate) token: Option<String>,
}

#[derive(Debug, Args)]
pub(crate) struct NameArgs {
    /// Read names as hexadecimal bytes
    #[arg(long)]
    pub(super) name_hex: bool,
}

#[derive(Debug, Args)]
pub(crate) struct StoreArgs {
    /// Store URL [default, except for elect: a local file]
    ///
    /// One of redis://HOST:PORT/DB, rediss://HOST:PORT/DB (TLS),
    /// redis+sentinel://HOST,HOST/SERVICE/DB, redis+cluster://HOST,HOST, redis+unix:///SOCKET,
    /// postgres://USER@HOST:PORT/DATABASE?schema=fencelock or sqlite:/PATH. On PostgreSQL, every
    /// client needs the same schema, which is `public` if the URL names none. On SQLite, locks need
    /// a file of their own. Repeat the flag for a quorum of independent Redis servers. The shell
    /// that starts fencelock can show a password passed here, so prefer --store-password-file.
    #[arg(long, value_name = "URL")]
    pub(super) store: Vec<String>,
    /// Read the store's password from FILE
    ///
    /// The first line is used. For a quorum, give one line for all servers or one line per server,
    /// in order. The file can have up to 64 KiB, and is reread for each connection.
    #[arg(long, value_name = "FILE")]
    pub(super) store_password_file: Option<String>,
    /// Get the store's password from CMD
    ///
    /// The shell command must print the same lines as a password file, within 20 seconds. It runs
    /// again every two minutes and after a rejection. It cannot prompt on the terminal. Not allowed
    /// in a discovered ./fencelock.toml.
    #[arg(long, value_name = "CMD", hide_short_help = true)]
    pub(super) store_password_command: Option<String>,
    /// Redis key format [default: native]
    ///
    /// Use another library's key format to share its locks; `plain` is SET name token NX PX. Most
    /// of these formats have no fencing tokens or holder metadata.
    #[arg(long, value_name = "NAME")]
    pub(super) dialect: Option<String>,
    /// Redis key prefix [default: set by dialect]
    ///
    /// All clients of a lock must use the same prefix. The native default is `fencelock:`. Include
    /// any trailing colon, as in `mutex:`, except in the spring dialect, which takes the registry
    /// key: `orders` for `orders:42`. Required for spring and laravel.
    #[arg(long, value_name = "TEXT")]
    pub(super) key_prefix: Option<String>,
    /// Maximum TTL on a quorum [default: 60s]
    ///
    /// A restarted server cannot vote for this long. All clients must use the same value, and in
    /// the native dialect it must match what `init` recorded. Single stores ignore it.
    #[arg(long, value_name = "DURATION", allow_hyphen_values = true, hide_short_help = true)]
    pub(super) max_ttl: Option<String>,
    /// Refuse a SQLite or memory store
    #[arg(long)]
    pub(super) distributed: bool,
    /// Read only this configuration file
    ///
    /// Replaces ./fencelock.toml and the user-wide file. Flags and environment variables still
    /// take precedence.
    #[arg(long, value_name = "FILE")]
    pub(super) config: Option<PathBuf>,
    /// Read no configuration file
    #[arg(long, conflicts_with = "config")]
    pub(super) no_config: bool,
}

#[derive(Debug, Args)]
pub(crate) struct OutputArgs {
    /// Print JSON lines (run, elect: to stderr)
    ///
    /// `fencelock show --help` describes the fields.
    #[arg(long)]
    pub(super) json: bool,
    /// Suppress warnings and progress messages
    #[arg(short, long, conflicts_with = "verbose")]
    pub(super) quiet: bool,
    /// Show the source of settings, and lock events
    #[arg(short, long)]
    pub(super) verbose: bool,
}

impl NameArgs {
    /// Returns how the names are encoded.
    pub(crate) fn encoding(&self) -> NameEncoding {
        if self.name_hex { NameEncoding::Hex } else { NameEncoding::Text }
    }
}
