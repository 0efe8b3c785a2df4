//! Serves the web UI's stylesheet, icon and scripts, which are compiled into the binary. Their URLs contain a hash of
//! all assets, so browsers can cache them forever.

use std::sync::LazyLock;

use axum::extract::Path;
use axum::http::StatusCode;
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use sha2::{Digest, Sha256};

use super::public_path;

macro_rules! assets {
    ($($name:literal)*) => { [$(($name, include_str!(concat!("assets/", $name)))),*] };
}

const ALL: [(&str, &str); 17] = assets![
    "style.css" "icon.svg" "idiomorph.min.js" "idiomorph.LICENSE.txt" "page.js" "codec.js" "dialogs.js" "forms.js" "fragments.js"
    "history.js" "keys.js" "live.js" "messages.js" "payloads.js" "query.js" "server.js" "times.js"
];

static HASH: LazyLock<String> = LazyLock::new(|| {
    let hash = ALL.iter().fold(Sha256::new(), |hash, (name, content)| hash.chain_update(name).chain_update(content));
    hex::encode(&hash.finalize()[..8])
});

pub(super) fn path(name: &str) -> String {
    public_path::of(&format!("/assets/{}/{name}", *HASH))
}

pub(super) async fn serve(Path((_, name)): Path<(String, String)>) -> Response {
    let kind = match name.rsplit('.').next() {
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        Some("txt") => "text/plain; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };
    match ALL.iter().find(|(found, _)| *found == name) {
        Some((_, content)) => {
            let headers = [(CONTENT_TYPE, kind), (CACHE_CONTROL, "public, max-age=31536000, immutable")];
            (headers, *content).into_response()
        }
        None => StatusCode::NOT_FOUND.into_response(),
    }
}
