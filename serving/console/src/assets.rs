//! The files of `web/`, compiled into the program. They say nothing about the job, so they need no login.

use axum::Router;
use axum::http::header::CONTENT_TYPE;
use axum::routing::get;

macro_rules! files {
    ($($name:literal),* $(,)?) => { [$(($name, include_str!(concat!("../web/", $name)))),*] };
}

const FILES: &[(&str, &str)] = &files![
    "api.js",
    "camera.js",
    "clients.js",
    "dom.js",
    "format.js",
    "graph.js",
    "icon.svg",
    "index.html",
    "layout.js",
    "main.js",
    "overview.js",
    "pages.js",
    "style.css",
    "views.js",
    "widgets.js",
];

pub(crate) fn router() -> Router {
    FILES.iter().fold(Router::new(), |router, &(name, text)| {
        let path = if name == "index.html" { "/".to_owned() } else { format!("/console/{name}") };
        router.route(&path, get(([(CONTENT_TYPE, content_type(name))], text)))
    })
}

fn content_type(name: &str) -> &'static str {
    match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    }
}
