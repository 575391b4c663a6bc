//! Tells the 404 of a gateway, which has no route to the service, from the service's own.

use reqwest::StatusCode;
use reqwest::header::{CONTENT_TYPE, SERVER};

use crate::client::Reply;

/// What ingress-nginx, Traefik, the ingress of GKE, and Kong answer.
const GATEWAY_TEXTS: [&str; 4] = ["default backend - 404", "404 page not found", "(backend notfound)", "no route matched"];
/// Flask and Django answer with a page when a handler finds nothing.
const FRAMEWORK_TEXTS: [&str; 2] =
    ["<html lang=en> <title>404 not found</title>", "<p>the requested resource was not found on this server.</p>"];

pub(crate) fn has_no_route(reply: &Reply) -> bool {
    if reply.status != StatusCode::NOT_FOUND {
        return false;
    }
    let header = |name| reply.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default().to_ascii_lowercase();
    let body = reply.excerpt().to_ascii_lowercase();
    if body.is_empty() {
        return header(SERVER).ends_with("envoy") && !reply.headers.contains_key("x-envoy-upstream-service-time");
    }

    // Some frameworks call any text HTML.
    let is_page = body.contains("<html") || body.starts_with('<') && header(CONTENT_TYPE).contains("html");
    if is_page {
        !FRAMEWORK_TEXTS.iter().any(|text| body.contains(text))
    } else {
        GATEWAY_TEXTS.iter().any(|text| body.contains(text))
    }
}
