//! Finds the served path that a mistyped one most likely means.

use super::NOMAD_ONLY;
use super::table::ROWS;

/// Maximum number of mistyped characters in a path.
const TYPOS_MAX: usize = 2;
/// Length of the longest path that gets a suggestion, which bounds the work for one request.
const PATH_BYTES_MAX: usize = 256;

/// Returns the served path that differs from `path` only by a few characters, by case or by a missing `/v1`.
pub(in crate::api::http) fn nearest(path: &str) -> Option<String> {
    let group = path.strip_prefix("/v1/").and_then(|below| below.split('/').next());
    // A path of Nomad's scheduler is not mistyped.
    if path.len() > PATH_BYTES_MAX || group.is_some_and(|group| NOMAD_ONLY.contains(&group)) {
        return None;
    }
    let versioned = format!("/v1{path}");
    let forms = [path, versioned.as_str()].map(|form| form.split('/').collect::<Vec<_>>());
    let found = forms.iter().flat_map(|typed| ROWS.iter().filter_map(move |row| corrected(typed, row.route.pattern)));
    found.min_by_key(|(typos, _)| *typos).map(|(_, nearest)| nearest)
}

/// Corrects the segments `typed` to fit a pattern. Returns the number of typos and the path, if it is near enough.
fn corrected(typed: &[&str], pattern: &str) -> Option<(usize, String)> {
    let count = pattern.split('/').count();
    if typed.len() < count || (typed.len() > count && !pattern.ends_with('*')) {
        return None;
    }
    let (mut typos, mut path) = (0, Vec::new());
    for (segment, wanted) in typed.iter().copied().zip(pattern.split('/')) {
        match wanted {
            ":" if segment.is_empty() => return None,
            ":" | "*" => path.push(segment),
            _ => {
                // A short word is near to too many others.
                let allowed = ((wanted.len() + 1) / 3).min(TYPOS_MAX - typos);
                if segment.len().abs_diff(wanted.len()) > allowed {
                    return None;
                }
                typos += Some(strsim::levenshtein(&segment.to_ascii_lowercase(), wanted))
                    .filter(|found| *found <= allowed)?;
                path.push(wanted);
            }
        }
    }
    path.extend(typed.iter().skip(count).copied());
    Some((typos, path.join("/")))
}
