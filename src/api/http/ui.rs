//! Serves the web UI. Its files are embedded in the binary and load nothing from other sites.

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::wire::http::{HttpReply, HttpRequest};

use super::reply::{INVALID_METHOD, refusal};
use super::router::PlanResult;
use super::routes::RouteRequest;
use super::{HttpInfo, Plan};

/// The UI's Content-Security-Policy: it may load its own files and call its own server.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'";

/// One file.
struct File {
    name: &'static str,
    content: &'static [u8],
}

macro_rules! files {
    ($($name:literal)*) => {
        &[$(File { name: $name, content: include_bytes!(concat!("ui/", $name)) },)*]
    };
}

/// All files. The first is the page itself, which is served for every path below `/ui/` that names no file.
static FILES: &[File] = files! {
    "index.html" "access.js" "api.js" "blanks.js" "check.js" "conflict.js" "consul/addresses.js" "consul/editor.js"
    "consul/entry.js" "consul/keys.js" "consul/removal.js" "consul/value.js" "consul/view.js" "dom.js" "editor.js"
    "enrolments/listing.js" "enrolments/view.js" "events.js" "history/deleted.js" "history/restore.js"
    "history/stores.js" "history/versions.js" "icon.svg" "items.js" "link.js" "list.js" "load.js" "locks.js" "main.js"
    "metrics.js" "node.js" "nodes.js" "overview.js" "panel.js" "plot.js" "position.js" "problems.js" "rights.js"
    "search.js" "services/checks.js" "services/health.js" "services/instances.js" "services/servers.js"
    "services/views.js" "session.js" "silence.js" "sites/links.js" "style.css" "tabs.js" "tree.js" "unsaved.js"
    "variables.js" "windows.js" "words.js" "write.js"
};

/// The path below which the page calls holdfast's API on the Consul port.
const API: &str = "/ui/api";

/// Whether a request to the Consul port is for the page or its API, and not for one of Consul's routes.
pub(crate) fn is_for_page(request: &HttpRequest, info: &HttpInfo) -> bool {
    let path = request.path.as_str();
    info.is_consul && info.agent.has_ui && (path.starts_with("/ui/") || matches!(path, "/" | "/ui" | "/favicon.ico"))
}

/// Returns the request to the HTTP port that stands for one of which [`is_for_page`] holds.
pub(super) fn at_http_port(request: &HttpRequest) -> HttpRequest {
    let of_api = request.path.strip_prefix(API).filter(|path| path.starts_with("/v1/"));
    let path = of_api.unwrap_or(if request.path == "/" { "/ui" } else { &request.path });
    HttpRequest { path: path.to_owned(), ..request.clone() }
}

/// Below `/ui/`.
pub(super) fn file(ask: &RouteRequest<'_>) -> PlanResult {
    if !matches!(ask.method(), "GET" | "HEAD") {
        return Err(refusal(405, INVALID_METHOD));
    }
    let wanted = ask.request.path.strip_prefix("/ui/").unwrap_or_default();
    if wanted.starts_with("api/") && ask.info.is_below_consul {
        return Err(refusal(404, "no such route"));
    }
    let file = FILES.iter().find(|file| file.name == wanted).or(FILES.first());
    let Some(File { name, content }) = file else { return Err(refusal(404, "no such file")) };
    let kind = match name.rsplit_once('.') {
        Some((_, "js")) => "text/javascript; charset=utf-8",
        Some((_, "css")) => "text/css; charset=utf-8",
        Some((_, "svg")) => "image/svg+xml",
        _ => "text/html; charset=utf-8",
    };
    let headers = vec![
        ("Content-Type", kind.to_owned()),
        ("Content-Security-Policy", POLICY.to_owned()),
        ("X-Content-Type-Options", "nosniff".to_owned()),
        ("Referrer-Policy", "no-referrer".to_owned()),
        // A browser asks again each time: the next version of the server may have other files.
        ("Cache-Control", "no-cache".to_owned()),
    ];
    let body = match *name == "index.html" && ask.info.is_below_consul {
        true => {
            let datacenter = utf8_percent_encode(ask.info.agent.datacenter(), NON_ALPHANUMERIC);
            let start = format!("<html data-api=\"{API}\" data-datacenter=\"{datacenter}\" ");
            String::from_utf8_lossy(content).replacen("<html ", &start, 1).into_bytes()
        }
        false => content.to_vec(),
    };
    Ok(Plan::Reply(HttpReply { status: 200, headers, body }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_files_are_small_and_all_of_them_are_served() {
        assert!(FILES.iter().map(|file| file.content.len()).sum::<usize>() < 288 * 1024);
        let folder = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("src/api/http/ui");
        let (mut there, mut left) = (Vec::new(), vec![folder.clone()]);
        while let Some(path) = left.pop() {
            if path.is_dir() {
                left.extend(std::fs::read_dir(path).expect("a directory").map(|file| file.expect("a file").path()));
            } else {
                there.push(path.strip_prefix(&folder).expect("a path below ui").to_string_lossy().into_owned());
            }
        }
        there.sort();
        let mut served: Vec<&str> = FILES.iter().map(|file| file.name).collect();
        served.sort_unstable();
        assert_eq!(there, served);
        assert_eq!(FILES[0].name, "index.html");
        for File { name, content } in FILES {
            let text = std::str::from_utf8(content).expect("text");
            let foreign = text
                .match_indices("://")
                .filter(|(at, _)| !text[..*at].ends_with("http") || !text[*at..].starts_with("://www.w3.org/"));
            assert_eq!(foreign.count(), 0, "{name} names another place");
        }
    }
}
