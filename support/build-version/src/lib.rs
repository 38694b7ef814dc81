//! Embeds the release number, commit and format levels in a program.
//!
//! A build script would recompile its package's library after every commit. This macro is called from `main.rs`, and
//! makes only that file depend on git's state.
//!
//! | Module | Purpose |
//! |---|---|
//! | `commit` | Finds the commit of a checkout or archive |

#![forbid(unsafe_code)]

mod commit;

use std::path::PathBuf;

use proc_macro::TokenStream;

use self::commit::Commit;

/// Expands to a `&'static str` such as `0.2.0 (commit 1a2b3c4, levels 1-4)`. Each evaluation leaks the string.
///
/// The commit does not reflect uncommitted changes. It is `unknown` outside a checkout or an archive from `git archive`.
///
/// The calling package must be directly below the workspace root, and depend on `cluster-model`.
#[proc_macro]
pub fn version(_: TokenStream) -> TokenStream {
    let package = std::env::var_os("CARGO_MANIFEST_DIR").map(PathBuf::from);
    let commit = package.and_then(|package| Commit::find(package.parent()?));
    let (hash, files) = commit.map_or(("unknown".into(), Vec::new()), |it| (it.hash, it.files));
    // Cargo recompiles the caller when an included file or a variable changes. The paths are absolute, so without the
    // variable, a copy of a built checkout would keep watching the original.
    let includes =
        Vec::from_iter(files.iter().map(|file| format!("include_bytes!({file:?})"))).join(", ");
    let source = format!(
        r#"{{
            const _: &[&[u8]] = &[{includes}];
            const _: Option<&str> = option_env!("BATON_SOURCE_DIR");
            let (number, levels) = (env!("CARGO_PKG_VERSION"), ::cluster_model::LEVELS);
            &*format!("{{number}} (commit {hash:.7}, levels {{}}-{{}})", levels.oldest, levels.newest).leak()
        }}"#
    );
    source.parse().expect("the template is valid Rust")
}
