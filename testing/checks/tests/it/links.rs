//! Checks that the documentation's paths, links and anchors exist, and that the index is complete.

use std::{
    fs,
    path::{Path, PathBuf},
};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().expect("the root exists")
}

/// Returns the repository paths that ARCHITECTURE.md names in backquotes. The path of a Rust file
/// may also start in the library's source folder.
fn architecture_paths() -> Vec<String> {
    let text = fs::read_to_string(root().join("ARCHITECTURE.md")).expect("it exists");
    let quoted = text.split('`').skip(1).step_by(2);
    let starts = ["crates/", "testing/", "bench/", "docs/", ".ci/"];

    let mut paths = Vec::new();
    for word in quoted {
        let is_rust_file = Path::new(word).extension().is_some_and(|extension| extension == "rs");
        if starts.iter().any(|start| word.starts_with(start)) {
            paths.push(word.trim_end_matches('/').to_owned());
        } else if is_rust_file {
            paths.push(format!("crates/fencelock/src/{word}"));
        }
    }
    paths
}

#[test]
fn paths_in_the_architecture_page_exist() {
    let paths = architecture_paths();
    assert!(!paths.is_empty(), "ARCHITECTURE.md names no paths");
    for path in paths {
        assert!(root().join(&path).exists(), "ARCHITECTURE.md names {path}, which is not there");
    }
}

/// Returns the Markdown files under `folder`.
fn pages(folder: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder).expect("a folder") {
        let path = entry.expect("an entry").path();
        if path.is_dir() && !["target", "node_modules", ".git"].iter().any(|it| path.ends_with(it))
        {
            found.extend(pages(&path));
        } else if path.extension().is_some_and(|extension| extension == "md") {
            found.push(path);
        }
    }
    found
}

/// Returns the lines of `text` that are outside code blocks.
fn prose(text: &str) -> impl Iterator<Item = &str> {
    text.split("```").step_by(2).flat_map(str::lines)
}

/// Returns the file and the anchor, which may be empty, of each relative link on `page`.
fn links(page: &Path) -> Vec<(PathBuf, String)> {
    let text = fs::read_to_string(page).expect("it is text");
    prose(&text)
        .flat_map(|line| line.split("](").skip(1))
        .filter_map(|rest| rest.split(')').next())
        .filter(|link| !link.contains("://"))
        .map(|link| {
            let (path, anchor) = link.split_once('#').unwrap_or((link, ""));
            let file = if path.is_empty() { page.to_owned() } else { page.with_file_name(path) };
            (file, anchor.to_owned())
        })
        .collect()
}

/// Returns the anchors that GitHub gives to the headings of `text`.
fn anchors(text: &str) -> Vec<String> {
    let anchor = |heading: &str| {
        let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
        words.replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
    };
    prose(text).filter(|line| line.starts_with('#')).map(anchor).collect()
}

#[test]
fn anchors_omit_punctuation_and_comments_in_code() {
    let text = "# The store's `max_ttl`\n```sh\n# a comment\n```\n## From 0.1.2, re-entry\n";
    assert_eq!(anchors(text), ["the-stores-max_ttl", "from-012-re-entry"]);
}

#[test]
fn relative_links_and_their_anchors_resolve() {
    let pages = pages(&root());
    assert!(pages.len() > 5);
    let mut broken = Vec::new();
    for page in pages {
        for (file, anchor) in links(&page) {
            let has_anchor =
                || fs::read_to_string(&file).is_ok_and(|text| anchors(&text).contains(&anchor));
            if !file.exists() || !(anchor.is_empty() || has_anchor()) {
                broken.push(format!("{} links to {}#{anchor}", page.display(), file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{}", broken.join("\n"));
}

#[test]
fn index_lists_every_page_of_the_manual() {
    let index = root().join("docs/README.md");
    let listed: Vec<_> = links(&index).iter().flat_map(|(file, _)| file.canonicalize()).collect();
    let mut missing = pages(&root().join("docs"));
    missing.retain(|page| *page != index && !listed.contains(page));
    assert!(missing.is_empty(), "docs/README.md does not list {missing:#?}");
}

#[test]
fn examples_index_gives_a_command_for_every_example() {
    let folder = root().join("crates/fencelock/examples");
    let index = fs::read_to_string(folder.join("README.md")).expect("it exists");
    let commands = index.replace('`', " ");

    for entry in fs::read_dir(folder).expect("a folder") {
        let file = entry.expect("an entry").file_name();
        if let Some(name) = file.to_string_lossy().strip_suffix(".rs") {
            assert!(commands.contains(&format!("--example {name} ")), "the index omits {name}");
        }
    }
}
