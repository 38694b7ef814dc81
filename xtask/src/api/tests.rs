//! Changes a small library in many ways, and compares it with its recorded API.

use tempfile::TempDir;

use super::*;

const LIBRARY: &str = include_str!("tests/library.txt");
const RECORDED: &str = include_str!("tests/recorded.txt");

fn built(source: &str) -> (TempDir, Libraries) {
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let manifest = "[package]\nname = 'sample'\nedition = '2024'\n[workspace]";
    fs::write(root.join("Cargo.toml"), manifest).unwrap();
    fs::create_dir(root.join("src")).unwrap();
    fs::write(
        root.join("src/lib.rs"),
        format!("#![allow(warnings)]\n{source}"),
    )
    .unwrap();
    let libraries = Libraries::build(root, &root.join("target")).unwrap();
    (directory, libraries)
}

fn changed(old: &str, new: &str) -> Changes {
    assert!(LIBRARY.contains(old), "{old}");
    let (_directory, libraries) = built(&LIBRARY.replace(old, new));
    compare(RECORDED, &libraries).unwrap()
}

#[test]
fn breaking_changes_fail() {
    for (old, new, reported) in [
        ("as Settings", "as Renamed", "Settings"),
        ("Options as", "Stored as", "ambiguous"),
        ("pub name: String", "pub name: Box<String>", "Options"),
        ("pub name", "pub extra: u8, pub name", "Options.extra"),
        ("pub name", "extra: u8, pub name", "a private field"),
        ("pub value", "value", "private"),
        ("pub id: u32", "pub id: u64, pub extra: u8", "Stored"),
        ("Busy,", "Busy, Late,", "Failure::Late"),
        (", Stop", ", Halt", "Stop"),
        (
            "pub enum Command",
            "#[non_exhaustive] pub enum Command",
            "`_`",
        ),
        ("#[derive(Clone)]", "", "Clone"),
        ("secret: u8", "secret: *const u8", "Send"),
        ("T: Clone", "T: Copy", "get"),
        ("&str", "&'static str", "get"),
        ("stop(&self) {}", "stop(&self);", "missing"),
        ("u16", "u8", "LIMIT"),
        ("const fn", "fn", "double"),
        ("_seconds: u64", "_seconds: u32", "wait"),
        (
            "async {}",
            "let _held = std::rc::Rc::new(0); async {}",
            "wait",
        ),
        ("impl Copy", "impl Copy + Send", "show"),
    ] {
        let breaks = changed(old, new).breaks.concat();
        assert!(breaks.contains(reported), "{old} -> {new}: {breaks}");
    }
}

#[test]
fn compatible_changes_pass_and_additions_to_formats_are_listed() {
    for (old, new, count) in [
        ("secret: u8", "secret: u8, pub more: u8", 0),
        ("fn stop", "fn pause(&self) {} fn stop", 0),
        ("{ id: u8", "{ id: u8, r#type: u8", 1),
        ("pub id", "cache: u8, pub id", 1),
        (
            "pub id",
            "pub a: u8, pub b: u8, pub c: u8, pub d: u8, pub id",
            4,
        ),
        ("Stop", "Stop, A, B(u8), C { c: u8 }, D, E", 5),
    ] {
        let changes = changed(old, new);
        assert!(changes.breaks.is_empty(), "{new}: {changes:?}");
        assert_eq!(changes.allowed.len(), count, "{new}: {changes:?}");
    }
}

#[test]
fn a_new_public_function_needs_a_user_in_another_crate() {
    let (directory, libraries) = built(
        "pub fn old() {}\npub fn used() {}\npub async fn unused() {}\npub(crate) fn inner() {}",
    );
    fs::write(directory.path().join("src/main.rs"), "sample::used()").unwrap();
    assert_eq!(
        visibility::check(directory.path(), &libraries, "old\n").unwrap(),
        ["src/lib.rs:4: no other crate uses `unused`; make it pub(crate)"]
    );
}

#[test]
#[ignore = "rewrites tests/recorded.txt; run it after changing the generator"]
fn record_the_sample_library() {
    let (_directory, libraries) = built(LIBRARY);
    let file = build::root().join("xtask/src/api/tests/recorded.txt");
    fs::write(file, record::program(&libraries).unwrap()).unwrap();
}
