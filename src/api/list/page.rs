//! Pagination of lists: order, filter and next-page token.
//!
//! The token names the first row of the next page, so it stays valid if a row is deleted meanwhile. Source: Nomad
//! `nomad/state/paginator`.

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

/// Returns the key from which a table is read for [`in_order`], if its keys are the page tokens.
pub(in crate::api) fn first_key(query: &QueryOptions) -> &str {
    if query.reverse { &query.prefix } else { query.prefix.as_str().max(&query.next_token) }
}

/// Returns one page of the visible rows whose keys have the query's prefix, and the next page's token. `rows` must
/// ascend by `key` from [`first_key`].
pub(in crate::api) fn by_key<'a, T: Msg>(
    query: &QueryOptions,
    filter: Option<&Filter>,
    rows: impl Iterator<Item = &'a T>,
    key: fn(&T) -> &str,
    is_visible: impl Fn(&str) -> bool,
) -> Result<(Vec<&'a T>, String), HandlerError> {
    let rows = rows.take_while(|row| key(row).starts_with(&query.prefix)).filter(|row| is_visible(key(row)));
    let rows = in_order(query, rows, |row| *key(row) > *query.next_token);
    let (rows, next) = page(query, rows, |row| passes(filter, || row.to_bytes()))?;
    Ok((rows, next.map_or("", key).to_owned()))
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
