//! Builds calls of `caller.py`, which uses the Python package that Cargo has built.

use std::{
    env, fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{self, Command},
    sync::LazyLock,
    time::Duration,
};

use fencelock_testkit::Witness;

use crate::{call, store::Address};

const CRATE: &str = env!("CARGO_MANIFEST_DIR");

/// The interpreter itself, because a version manager's wrapper can take longer than a trial's call.
static INTERPRETER: LazyLock<PathBuf> = LazyLock::new(|| {
    let python = env::var_os("PYTHON").unwrap_or_else(|| "python3".into());
    let output = Command::new(python).args(["-c", "import sys; print(sys.executable)"]).output();
    let path = String::from_utf8(output.expect("Python runs").stdout).expect("a path");
    PathBuf::from(path.trim_end())
});

/// The folder from which Python imports the package.
static SITE: LazyLock<PathBuf> = LazyLock::new(|| match env::var_os("FENCELOCK_SWEEP_SITE") {
    Some(site) => PathBuf::from(site),
    None => assemble_package(),
});

/// Links the package's files into one folder, as a wheel would install them.
fn assemble_package() -> PathBuf {
    let module = call::built("lib_native.so");
    assert!(module.is_file(), "{} is missing: build fencelock-python", module.display());

    let site = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("sweep-{}", process::id()));
    let package = site.join("fencelock");
    let _absent_at_first = fs::remove_dir_all(&site);
    fs::create_dir_all(&package).expect("a folder");
    symlink(module, package.join("_native.abi3.so")).expect("a link");

    let source = Path::new(CRATE).join("../../crates/python/python/fencelock");
    for entry in fs::read_dir(source).expect("the package's source") {
        let file = entry.expect("an entry").path();
        if file.extension().is_some_and(|extension| extension == "py") {
            symlink(&file, package.join(file.file_name().expect("a name"))).expect("a link");
        }
    }
    site
}

/// Returns a Python program that plays `scenario` on the lock `name`.
pub(crate) fn caller(
    address: &Address,
    scenario: &str,
    name: &str,
    ttl: Duration,
    witness: &Witness,
) -> Command {
    // PostgreSQL takes no dialect.
    let dialect = if address.dialect == "native" { "" } else { address.dialect };

    let mut command = call::tied(&INTERPRETER);
    command.env("PYTHONPATH", &*SITE);
    command.arg(Path::new(CRATE).join("tests/sweep/caller.py"));
    command.args([scenario, name, &ttl.as_secs().to_string(), dialect]).args(&address.urls);

    call::add_job(&mut command, witness);
    command
}
