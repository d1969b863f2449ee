//! Pagination of lists: order, filter and next-page token.
//!
//! The token names the first row of the next page, so it stays valid if a row is deleted meanwhile. Source: Nomad
//! `nomad/state/paginator`.

use crate::wire::body::query::QueryOptions;

use super::filter::Filter;
use crate::api::answer::{HandlerError, coded};

/// Rows for which a page has room from the start.
const USUAL_ROWS: usize = 120;

/// Parses the query's filter expression, if it has one.
pub(in crate::api) fn filter(query: &QueryOptions) -> Result<Option<Filter>, HandlerError> {
    match query.filter.trim() {
        "" => Ok(None),
        text => Filter::parse(text).map(Some).map_err(|error| {
            coded(400, format_args!("failed to create result paginator: failed to read filter expression: {error}"))
        }),
    }
}

/// The error when a filter cannot be evaluated.
pub(in crate::api) fn unreadable(error: String) -> HandlerError {
    coded(400, format_args!("failed to read result page: {error}"))
}

/// Returns rows in the requested order. `rows` must be ascending, and start at the page's first row. For a reversed
/// list it must start at the very first row, and rows that are `beyond` the page's start are skipped.
pub(in crate::api) fn in_order<'a, T: 'a>(
    query: &'a QueryOptions,
    rows: impl Iterator<Item = T> + 'a,
    beyond: impl Fn(&T) -> bool + 'a,
) -> Box<dyn Iterator<Item = T> + 'a> {
    if !query.reverse {
        return Box::new(rows);
    }
    let all: Vec<T> = rows.collect();
    let begins = !query.next_token.is_empty();
    Box::new(all.into_iter().rev().skip_while(move |row| begins && beyond(row)))
}

/// Collects one page of wanted rows, and returns it with the first row of the next page.
pub(in crate::api) fn page<T>(
    query: &QueryOptions,
    rows: impl Iterator<Item = T>,
    mut wanted: impl FnMut(&T) -> Result<bool, HandlerError>,
) -> Result<(Vec<T>, Option<T>), HandlerError> {
    let most = page_size(query);
    let mut page = Vec::with_capacity(most.min(USUAL_ROWS));
    for row in rows {
        if !wanted(&row)? {
            continue;
        }
        if page.len() == most {
            return Ok((page, Some(row)));
        }
        page.push(row);
    }
    Ok((page, None))
}

/// Returns the maximum number of rows on a page.
fn page_size(query: &QueryOptions) -> usize {
    usize::try_from(query.per_page).ok().filter(|n| *n > 0).unwrap_or(usize::MAX)
}
