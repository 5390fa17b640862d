//! Checks that paths and links in the documentation exist.

use std::{
    fs,
    path::{Path, PathBuf},
};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the root exists")
}

/// Returns the repository paths that ARCHITECTURE.md names in backquotes.
fn architecture_paths() -> Vec<String> {
    let text = fs::read_to_string(root().join("ARCHITECTURE.md")).expect("it exists");
    let quoted = text.split('`').skip(1).step_by(2);
    let starts = ["crates/", "testing/", "bench/", "docs/", ".ci/"];
    quoted
        .filter(|word| starts.iter().any(|start| word.starts_with(start)))
        .map(|word| word.trim_end_matches('/').to_owned())
        .collect()
}

#[test]
fn paths_in_the_architecture_page_exist() {
    let paths = architecture_paths();
    assert!(!paths.is_empty(), "ARCHITECTURE.md names no paths");
    for path in paths {
        assert!(root().join(&path).exists(), "ARCHITECTURE.md names {path}, which is not there");
    }
}

#[test]
fn relative_links_resolve() {
    let mut documents: Vec<PathBuf> = Vec::new();
    let mut folders = vec![root()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a folder") {
            let path = entry.expect("an entry").path();
            let name = path.file_name().expect("a name").to_string_lossy().into_owned();
            if path.is_dir() && name != "target" && name != "node_modules" && name != ".git" {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "md") {
                documents.push(path);
            }
        }
    }
    assert!(documents.len() > 5);
    for document in documents {
        let text = fs::read_to_string(&document).expect("it is text");
        for rest in text.split("](").skip(1) {
            let link = rest.split(')').next().unwrap_or_default();
            let path = link.split('#').next().unwrap_or_default();
            if path.is_empty() || path.contains("://") {
                continue;
            }
            let target = document.parent().expect("a folder").join(path);
            assert!(target.exists(), "{} links to {path}", document.display());
        }
    }
}
