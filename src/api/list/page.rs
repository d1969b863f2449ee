//! Pagination of lists: order, filter and next-page token.
//!
//! The token names the first row of the next page, so it stays valid if a row is deleted meanwhile. Source: Nomad
//! `nomad/state/paginator`.

use crate::state::table::Span;
use crate::wire::body::query::QueryOptions;
use crate::wire::msgpack::Msg;

use super::filter::Filter;
use crate::api::Ctx;
use crate::api::answer::{HandlerError, coded};

/// Initial capacity of a page, in rows.
const USUAL_ROWS: usize = 120;

/// Parses the query's filter expression, if it has one.
pub(in crate::api) fn filter(query: &QueryOptions, ctx: &Ctx) -> Result<Option<Filter>, HandlerError> {
    match query.filter.trim() {
        "" => Ok(None),
        text => Filter::parse(text).map(|filter| Some(filter.until(ctx.is_abandoned.clone()))).map_err(|error| {
            coded(400, format_args!("failed to create result paginator: failed to read filter expression: {error}"))
        }),
    }
}

/// The error when a filter cannot be evaluated.
pub(in crate::api) fn unreadable(error: String) -> HandlerError {
    coded(400, format_args!("failed to read result page: {error}"))
}

/// Returns whether a row passes the filter. The row is encoded only if there is one.
#[inline]
pub(in crate::api) fn passes(filter: Option<&Filter>, encode: impl FnOnce() -> Vec<u8>) -> Result<bool, HandlerError> {
    filter.map_or(Ok(true), |filter| filter.matches_row(&encode()).map_err(unreadable))
}

/// Like [`passes`], for a row of Consul's API.
pub(in crate::api) fn passes_as_consul(
    filter: Option<&Filter>,
    encode: impl FnOnce() -> Vec<u8>,
) -> Result<bool, HandlerError> {
    filter.map_or(Ok(true), |filter| filter.matches_consul_row(&encode()).map_err(unreadable))
}

/// Returns the keys of a query's page, if they are also the page tokens.
pub(in crate::api) fn span(query: &QueryOptions) -> Span {
    Span::new(&query.prefix, &query.next_token, query.reverse)
}

/// Returns the spans of a page whose keys begin with one of these ascending namespaces, a zero byte and `prefix`.
/// `first` is the key that the page token names, or is empty.
pub(in crate::api) fn spans(
    query: &QueryOptions,
    mut namespaces: Vec<&str>,
    prefix: &str,
    first: &str,
) -> impl Iterator<Item = Span> {
    if query.reverse {
        namespaces.reverse();
    }
    namespaces.into_iter().map(move |namespace| Span::new(&[namespace, "\0", prefix].concat(), first, query.reverse))
}

/// Returns one page of the visible ones among the rows of the query's [`span`], and the next page's token.
pub(in crate::api) fn by_key<'a, T: Msg>(
    query: &QueryOptions,
    filter: Option<&Filter>,
    rows: impl Iterator<Item = &'a T>,
    key: fn(&T) -> &str,
    is_visible: impl Fn(&str) -> bool,
) -> Result<(Vec<&'a T>, String), HandlerError> {
    let (rows, next) = page(query, rows.filter(|row| is_visible(key(row))), |row| passes(filter, || row.to_bytes()))?;
    Ok((rows, next.map_or("", key).to_owned()))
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
pub(in crate::api) fn page_size(query: &QueryOptions) -> usize {
    usize::try_from(query.per_page).ok().filter(|n| *n > 0).unwrap_or(usize::MAX)
}
