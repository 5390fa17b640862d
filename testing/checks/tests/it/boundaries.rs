//! Checks crate dependencies, module headers, and which files use the runtime or unsafe code.
//!
//! Dependencies point left:
//! `core <- store <- redis | postgres | sqlite | quorum <- fencelock <- cli | python`.
//! `core` depends only on `base64`, `hex` and the optional `serde`, all without `std`.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::command::output_of;

/// The workspace crates that each crate may depend on, excluding dev-dependencies.
const ALLOWED_DEPENDENCIES: &[(&str, &[&str])] = &[
    ("fencelock-core", &[]),
    ("fencelock-store", &["fencelock-core"]),
    ("fencelock-redis", &["fencelock-core", "fencelock-store"]),
    ("fencelock-postgres", &["fencelock-core", "fencelock-store"]),
    ("fencelock-sqlite", &["fencelock-core", "fencelock-store"]),
    ("fencelock-quorum", &["fencelock-core", "fencelock-store"]),
    (
        "fencelock",
        &[
            "fencelock-core",
            "fencelock-store",
            "fencelock-redis",
            "fencelock-postgres",
            "fencelock-sqlite",
            "fencelock-quorum",
        ],
    ),
    ("fencelock-cli", &["fencelock"]),
    ("fencelock-python", &["fencelock"]),
];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the root exists")
}

/// Returns the normal dependencies of each workspace package.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let arguments = ["metadata", "--no-deps", "--format-version", "1", "--offline"];
    let json = output_of(Command::new(env!("CARGO")).args(arguments).current_dir(root()));

    let metadata: serde_json::Value = serde_json::from_str(&json).expect("it is JSON");
    let packages = metadata["packages"].as_array().expect("packages");
    packages
        .iter()
        .map(|package| {
            let all = package["dependencies"].as_array().expect("dependencies");
            let normal = all.iter().filter(|dependency| dependency["kind"].is_null());
            let names = normal.map(|dependency| dependency["name"].as_str().expect("a name"));
            let name = package["name"].as_str().expect("a name").to_owned();
            (name, names.map(str::to_owned).collect())
        })
        .collect()
}

#[test]
fn crate_dependencies_point_one_way() {
    let dependencies = dependencies();
    for (package, allowed) in ALLOWED_DEPENDENCIES {
        let own = dependencies[*package].iter().filter(|name| name.starts_with("fencelock"));
        for name in own {
            assert!(allowed.contains(&name.as_str()), "{package} must not depend on {name}");
        }
    }
}

#[test]
fn core_requires_only_encodings_and_is_no_std() {
    let expected = BTreeSet::from(["base64", "hex", "serde"].map(str::to_owned));
    assert_eq!(dependencies()["fencelock-core"], expected);

    let workspace = fs::read_to_string(root().join("Cargo.toml")).expect("it exists");
    for name in ["base64", "hex"] {
        let entry = workspace.lines().find(|line| line.starts_with(&format!("{name} = ")));
        let entry = entry.expect("a workspace dependency");
        assert!(entry.ends_with(r#"default-features = false, features = ["alloc"] }"#), "{entry}");
    }

    let manifest = fs::read_to_string(root().join("crates/core/Cargo.toml")).expect("it exists");
    let serde = r#"serde = { version = "1", default-features = false, optional = true }"#;
    assert!(manifest.contains(serde) && !manifest.contains("\ndefault ="));
    let lib = fs::read_to_string(root().join("crates/core/src/lib.rs")).expect("it exists");
    assert!(lib.contains("#![no_std]"));
    for (path, text) in sources("crates/core/src") {
        let code = text.split("#[cfg(test)]").next().unwrap_or_default();
        for word in ["std::time::Instant", "SystemTime", "std::env", "std::fs", "std::net"] {
            assert!(!code.contains(word), "{path} must not know {word}");
        }
    }
}

#[test]
fn only_rt_modules_use_the_runtime() {
    for folder in [
        "crates/store/src",
        "crates/redis/src",
        "crates/postgres/src",
        "crates/sqlite/src",
        "crates/quorum/src",
        "crates/fencelock/src",
    ] {
        for (path, text) in sources(folder) {
            let tests_only =
                ["tests", "conformance", "sync/model.rs"].iter().any(|part| path.contains(part));
            if path.ends_with("rt.rs") || path.contains("/rt/") || tests_only {
                continue;
            }
            let code = text.split("#[cfg(test)]").next().unwrap_or_default();
            for line in code.lines().filter(|line| !line.trim_start().starts_with("//")) {
                for word in ["tokio::", "std::time::Instant", "thread::sleep", "SystemTime::now"] {
                    assert!(!line.contains(word), "{path}: `{word}` belongs in rt.rs: {line}");
                }
            }
        }
    }
}

#[test]
fn unsafe_code_lives_in_sys_files_only() {
    for (path, text) in sources("crates") {
        let allowed =
            path.ends_with("/sys.rs") || path.contains("/sys/") || path.contains("/tests/");
        let has_unsafe = text.lines().any(|line| {
            let line = line.trim_start();
            !line.starts_with("//") && line.contains("unsafe {")
        });
        assert!(allowed || !has_unsafe, "{path} has unsafe code");
    }
}

/// A forked child would inherit such a lock from a thread that it does not have.
#[test]
fn libraries_have_no_static_locks() {
    // Forks wait until this one is free.
    const EXEMPT: &str = "crates/sqlite/src/file/handle.rs";
    for library in ["store", "redis", "postgres", "sqlite", "quorum", "fencelock"] {
        for (path, text) in sources(&format!("crates/{library}/src")) {
            if path == EXEMPT || path.contains("tests") {
                continue;
            }
            let code = text.split("#[cfg(test)]\nmod ").next().unwrap_or_default();
            let statics = code.split(" static ").skip(1).chain(code.split("\nstatic ").skip(1));
            for item in statics.filter_map(|rest| rest.split(['=', '.']).next()?.split_once(':')) {
                let (name, kind) = (item.0, item.1.trim());
                // A `OnceBox` is only an atomic pointer, but its value could be a lock.
                let value = kind.trim_start_matches("OnceBox<");
                let locks =
                    ["Mutex", "Lock<", "Once", "Condvar"].iter().any(|it| value.contains(it));
                assert!(
                    !locks || kind.starts_with("PerProcess<"),
                    "{path}: use `fork::PerProcess` or `fork::Lazy` for {name}"
                );
            }
        }
    }
}

#[test]
fn every_source_file_has_a_module_header() {
    for folder in ["crates", "testing", "bench"] {
        for (path, text) in sources(folder) {
            assert!(text.starts_with("//!"), "{path} must open with `//!`");
        }
    }
}

/// Returns the workspace-relative path and the contents of each Rust file under `folder`.
fn sources(folder: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut folders = vec![root().join(folder)];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                if path.file_name().is_some_and(|name| name != "target") {
                    folders.push(path);
                }
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("it is text");
                let path = path.strip_prefix(root()).expect("below the root");
                found.push((path.display().to_string(), text));
            }
        }
    }
    assert!(!found.is_empty(), "{folder} has sources");
    found
}
