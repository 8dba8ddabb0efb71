//! Finds the file for a request's target, and what its name tells.

use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

const INDEX: &str = "index.html";
const NOT_FOUND_PAGE: &str = "404.html";

/// What a target leads to.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Route {
    File {
        path: PathBuf,
        status: u16,
    },
    /// The `Location` is relative, so that it also holds behind an Ingress that strips a prefix.
    Redirect(String),
    NotFound,
}

pub(crate) fn route(root: &Path, target: &str) -> Route {
    let (encoded, query) = target.split_at(target.find('?').unwrap_or(target.len()));
    let Ok(decoded) = percent_decode_str(encoded).decode_utf8() else { return Route::NotFound };
    let names: Vec<&str> = decoded.split('/').filter(|name| !name.is_empty()).collect();
    // This covers `..`, and what is left in a directory by mistake, such as `.git` and `.env`.
    if names.iter().any(|name| name.starts_with('.') && *name != ".well-known") {
        return Route::NotFound;
    }

    let path = root.join(names.join("/"));
    if !encoded.ends_with('/') && path.join(INDEX).is_file() {
        let last = encoded.rsplit('/').next().unwrap_or_default();
        return Route::Redirect(format!("./{last}/{query}"));
    }
    let mut candidates = vec![(path.clone(), 200), (path.join(INDEX), 200)];
    if !names.is_empty() {
        candidates.push((path.with_added_extension("html"), 200));
    }
    candidates.push((root.join(NOT_FOUND_PAGE), 404));
    // Without a page for errors, it is an application that has its routes in the browser. A missing script is no route.
    if media_type(&path).is_none() {
        candidates.push((root.join(INDEX), 200));
    }
    let found = candidates.into_iter().find(|(path, _)| path.is_file());
    found.map_or(Route::NotFound, |(path, status)| Route::File { path, status })
}

/// A file's media type, and whether compression makes such files smaller.
pub(crate) fn media_type(path: &Path) -> Option<(&'static str, bool)> {
    let extension = path.extension()?.to_str()?.to_ascii_lowercase();
    Some(match extension.as_str() {
        "html" | "htm" => ("text/html; charset=utf-8", true),
        "css" => ("text/css; charset=utf-8", true),
        "js" | "mjs" => ("text/javascript; charset=utf-8", true),
        "txt" | "md" => ("text/plain; charset=utf-8", true),
        "csv" => ("text/csv; charset=utf-8", true),
        "json" | "map" => ("application/json", true),
        "webmanifest" => ("application/manifest+json", true),
        "xml" => ("application/xml", true),
        "wasm" => ("application/wasm", true),
        "svg" => ("image/svg+xml", true),
        "ico" => ("image/x-icon", true),
        "ttf" => ("font/ttf", true),
        "otf" => ("font/otf", true),
        "woff" => ("font/woff", false),
        "woff2" => ("font/woff2", false),
        "png" => ("image/png", false),
        "jpg" | "jpeg" => ("image/jpeg", false),
        "gif" => ("image/gif", false),
        "webp" => ("image/webp", false),
        "avif" => ("image/avif", false),
        "mp3" => ("audio/mpeg", false),
        "ogg" => ("audio/ogg", false),
        "wav" => ("audio/wav", false),
        "mp4" => ("video/mp4", false),
        "webm" => ("video/webm", false),
        "pdf" => ("application/pdf", false),
        "zip" => ("application/zip", false),
        _ => return None,
    })
}

/// Whether a bundler has put a hash of the content into a file's name, as in `index-B4x9Kq2f.js`. A browser keeps such a file
/// for a year, so the rule is narrow.
pub(crate) fn has_hash(path: &Path) -> bool {
    let name = path.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let Some((stem, "js" | "mjs" | "css" | "woff2" | "wasm")) = name.rsplit_once('.') else { return false };
    let Some((_, hash)) = stem.rsplit_once(['-', '.']) else { return false };
    // Other letters may spell words, as in `app-i18nConfig.js`, so they count only in the directories of bundlers.
    let is_hex = hash.chars().all(|sign| sign.is_ascii_hexdigit());
    let is_bundled =
        path.iter().any(|name| ["assets", "_astro", "_next", "immutable"].iter().any(|known| name == *known));
    let has_inner_digit =
        hash.trim_end_matches(|letter: char| letter.is_ascii_digit()).contains(char::is_numeric);
    let has_capital = hash.contains(char::is_uppercase);
    has_inner_digit && if is_hex { hash.len() >= 8 } else { is_bundled && hash.len() == 8 && has_capital }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn targets_lead_to_files_routes_or_nowhere() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str| {
            std::fs::create_dir_all(root.path().join(name).parent().unwrap()).unwrap();
            std::fs::write(root.path().join(name), name).unwrap();
        };
        for name in ["index.html", "a b.js", "about.html", "docs/index.html", ".env", ".well-known/x"] {
            write(name);
        }
        let file = |name: &str, status| Route::File { path: root.path().join(name), status };
        for (target, expected) in [
            ("/", file("index.html", 200)),
            ("/a%20b.js?v=1", file("a b.js", 200)),
            ("/about", file("about.html", 200)),
            ("/docs/", file("docs/index.html", 200)),
            ("/docs?q=1", Route::Redirect("./docs/?q=1".into())),
            ("/rooms/7", file("index.html", 200)),
            ("/users/ada.lovelace", file("index.html", 200)),
            ("/.well-known/x", file(".well-known/x", 200)),
            ("/missing.js", Route::NotFound),
            ("/.env", Route::NotFound),
            ("/docs/%2e%2e/%2e%2e/etc/hosts", Route::NotFound),
        ] {
            assert_eq!(route(root.path(), target), expected, "{target}");
        }
        write("404.html");
        assert_eq!(route(root.path(), "/rooms/7"), file("404.html", 404));
    }

    #[test]
    fn only_a_bundlers_names_have_a_hash() {
        for name in ["assets/index-B4x9Kq2f.js", "main.3f2a9c1b7d04.css"] {
            assert!(has_hash(Path::new(name)), "{name}");
        }
        for name in [
            "app.js",
            "assets/app-i18nConfig.js",
            "lib.base64url.js",
            "theme-bootstrap5.css",
            "data-20270108.js",
            "report-3f2a9c1b.pdf",
            "b4x9kq2f.js",
        ] {
            assert!(!has_hash(Path::new(name)), "{name}");
        }
    }
}
