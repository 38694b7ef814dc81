//! Serves the console's files, which are embedded in the program.

use std::io::Read;
use std::path::Path;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};

use crate::error::ApiError;

/// Each file's path and its contents, compressed with gzip.
const BUNDLE: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/bundle.rs"));

/// For console development: a directory that is served instead of the embedded files.
const DIRECTORY_VARIABLE: &str = "BATON_CONSOLE_DIR";
const INDEX: &str = "index.html";
/// Marks the place of the style nonce in `index.html`.
const NONCE_PLACEHOLDER: &str = "__CSP_NONCE__";

/// The file at this URL path, if there is one.
pub fn serve(path: &str, request: &HeaderMap) -> Option<Result<Response, ApiError>> {
    let name = Some(path.strip_prefix('/')?).filter(|name| !name.is_empty());
    let name = name.unwrap_or(INDEX);
    let content_type = (header::CONTENT_TYPE, media_type(name));
    if let Some(directory) = std::env::var_os(DIRECTORY_VARIABLE) {
        let is_inside = name.split('/').all(|part| !part.is_empty() && part != "..");
        let contents = std::fs::read(is_inside.then(|| Path::new(&directory).join(name))?).ok()?;
        return Some(match name {
            INDEX => index(&contents),
            _ => Ok(([content_type], contents).into_response()),
        });
    }
    let (_, compressed) = BUNDLE.iter().find(|(file, _)| *file == name)?;
    if name == INDEX {
        return Some(decompress(compressed).and_then(|html| index(&html)));
    }
    // The names of these files contain a hash of their contents.
    let caching = if name.starts_with("assets/") {
        "public, max-age=31536000, immutable"
    } else {
        "no-cache"
    };
    let vary = (header::VARY, "accept-encoding");
    let headers = [content_type, (header::CACHE_CONTROL, caching), vary];
    Some(if crate::body::accepts_gzip(request) {
        Ok((headers, [(header::CONTENT_ENCODING, "gzip")], *compressed).into_response())
    } else {
        decompress(compressed).map(|plain| (headers, plain).into_response())
    })
}

/// The console's page. xterm.js creates style elements, so styles may also carry a nonce.
fn index(html: &[u8]) -> Result<Response, ApiError> {
    let nonce = crate::session::random_text()?;
    let policy = format!(
        "default-src 'none'; script-src 'self'; style-src 'self' 'nonce-{nonce}'; img-src 'self' data: blob:; \
         font-src 'self'; connect-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'"
    );
    let html = String::from_utf8_lossy(html).replace(NONCE_PLACEHOLDER, &nonce);
    let policy = [(header::CONTENT_SECURITY_POLICY, policy)];
    Ok(([(header::CONTENT_TYPE, media_type(INDEX))], policy, html).into_response())
}

fn decompress(compressed: &[u8]) -> Result<Vec<u8>, ApiError> {
    let mut plain = Vec::new();
    let read = flate2::read::GzDecoder::new(compressed).read_to_end(&mut plain);
    read.map(|_| plain).map_err(ApiError::internal)
}

fn media_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("txt" | "md") => "text/plain; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("png") => "image/png",
        _ => "application/octet-stream",
    }
}
