//! Stops a build for Windows with one sentence. `compile_error!` would be followed by every other error.

fn main() {
    println!("cargo::rerun-if-changed=build.rs");

    if std::env::var_os("CARGO_CFG_WINDOWS").is_some() {
        println!(
            "cargo::error=the SQLite store is not available on Windows; use fencelock-redis, \
             fencelock-postgres or the memory store"
        );
    }
}
