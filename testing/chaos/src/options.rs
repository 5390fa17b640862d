//! Command-line options.

use std::{path::PathBuf, time::Duration};

use clap::Parser;

use crate::{
    check::Rule,
    plan::{Dialect, Fault, Store, Variant},
};

/// Injects faults under Fencelock clients and checks their history.
///
/// Without --store, --dialect, --fault, --grants or --duration, runs a sample of the combinations
/// that includes every store, dialect and fault. Otherwise runs all that match.
#[derive(Debug, Parser)]
#[command(name = "testing/campaign", args_override_self = true)]
pub(crate) struct Options {
    /// Seed for the fault schedule and the workload; thread timing still varies
    #[arg(long, env = "FENCELOCK_SEED", default_value_t = 1)]
    pub(crate) seed: u64,
    /// Stores to test
    #[arg(long, value_delimiter = ',')]
    pub(crate) store: Vec<Store>,
    /// Dialects to test
    #[arg(long, value_delimiter = ',')]
    pub(crate) dialect: Vec<Dialect>,
    /// Faults to inject
    #[arg(long, value_delimiter = ',')]
    pub(crate) fault: Vec<Fault>,
    /// Run at full speed, and repeat the faults until this many grants were made in total
    #[arg(long)]
    pub(crate) grants: Option<usize>,
    /// Repeat the faults for at least this long
    #[arg(long, value_parser = humantime::parse_duration)]
    pub(crate) duration: Option<Duration>,
    /// The fencelock binary to test [default: the one next to this program]
    #[arg(long, value_parser = existing_file)]
    pub(crate) binary: Option<PathBuf>,
    /// A binary to upgrade from; enables the upgrade fault
    #[arg(long, value_parser = existing_file, required_if_eq("fault", "upgrade"))]
    pub(crate) released: Option<PathBuf>,
    /// Start only command-line clients
    #[arg(long)]
    pub(crate) no_library: bool,
    /// Use a different client configuration
    #[arg(long)]
    pub(crate) variant: Option<Variant>,
    /// Succeed only if these rules are violated, repeating the faults for up to four minutes
    #[arg(long, value_delimiter = ',')]
    pub(crate) expect: Vec<Rule>,
    /// Number of scenarios to run at once [default: up to 8, depending on the CPU time available]
    #[arg(long)]
    pub(crate) jobs: Option<std::num::NonZeroUsize>,
    /// Print each fault, and keep the histories of scenarios that pass
    #[arg(short, long)]
    pub(crate) verbose: bool,
    /// Fail if the campaign exceeds --duration by this much
    #[arg(long, value_parser = humantime::parse_duration, default_value = "30m")]
    pub(crate) timeout: Duration,
}

impl Options {
    pub(crate) fn binary(&self) -> PathBuf {
        self.binary.clone().unwrap_or_else(|| this_program().with_file_name("fencelock"))
    }
}

pub(crate) fn this_program() -> PathBuf {
    std::env::current_exe().expect("/proc is mounted")
}

fn existing_file(path: &str) -> std::io::Result<PathBuf> {
    std::fs::canonicalize(path)
}
