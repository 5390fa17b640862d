//! Turns every page of the manual that has a Rust example into a doctest.

use std::{
    env, fs,
    io::{self, Write},
    path::Path,
};

/// An example with this line runs against a private server instead.
const EXAMPLE_URL: &str = r#"let url = "redis://localhost/";"#;
const TEST_URL: &str =
    "let server = fencelock_testkit::RedisServer::start(); let url = server.url();";

/// An example with this call leaves no file in the source tree.
const EXAMPLE_DATABASE: &str = r#"Connection::open("accounts.db")"#;
const TEST_DATABASE: &str = "Connection::open_in_memory()";

/// An example with this line keeps its locks in a temporary folder.
const EXAMPLE_FILE: &str = r#"let locks = fencelock::connect("sqlite:locks.db").await?;"#;
const TEST_FILE: &str = r#"let folder = tempfile::tempdir().unwrap();
    let locks = fencelock::connect(format!("sqlite:{}/locks.db", folder.path().display())).await?;"#;

fn include_pages(path: &Path, modules: &mut impl Write) -> io::Result<()> {
    if path.is_dir() {
        for entry in fs::read_dir(path)? {
            include_pages(&entry?.path(), modules)?;
        }
    } else if path.extension().is_some_and(|extension| extension == "md")
        && fs::read_to_string(path)?.contains("```rust")
    {
        let name = path.to_string_lossy().replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        let name = name.trim_matches('_').to_lowercase();
        let page = fs::read_to_string(path)?
            .replace(EXAMPLE_URL, TEST_URL)
            .replace(EXAMPLE_DATABASE, TEST_DATABASE)
            .replace(EXAMPLE_FILE, TEST_FILE);
        writeln!(modules, "#[doc = {page:?}] mod {name} {{}}")?;
    }
    Ok(())
}

fn main() -> io::Result<()> {
    let folder = env::var_os("OUT_DIR").expect("cargo sets OUT_DIR");
    let mut modules = fs::File::create(Path::new(&folder).join("pages.rs"))?;
    for path in ["../../README.md", "../../crates/fencelock/README.md", "../../docs"] {
        println!("cargo::rerun-if-changed={path}");
        include_pages(Path::new(path), &mut modules)?;
    }
    Ok(())
}
