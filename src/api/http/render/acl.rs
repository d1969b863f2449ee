//! Renders ACL tokens as JSON. Secrets are included: the caller either created the token or may read it.
//!
//! Source: Nomad `command/agent/acl_endpoint.go`.

use crate::state::acl::write_token_json;
use crate::wire::body::acl::{AclToken, AclTokenUpsertResponse, SingleAclTokenResponse, WhoAmIResponse};
use crate::wire::http::HttpReply;
use crate::wire::json::JsonStyle;
use crate::wire::msgpack::{Decoder, Msg, Result};

use super::{NIL, json_of, split};
use crate::api::auth::access::DISABLED_ACCESSOR;
use crate::api::http::reply::{empty_reply, json_reply, read_headers, text_reply, write_headers};

/// ACL.GetToken.
pub(in crate::api::http) fn token(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let response = SingleAclTokenResponse::from_bytes(body)?;
    let reply = match &response.token {
        Some(token) => json_reply(200, json(token)?, pretty),
        None => text_reply(404, "ACL token not found"),
    };
    Ok(reply.with_headers(read_headers(&response.meta)))
}

/// ACL.UpsertTokens and ACL.Bootstrap: one token was asked for.
pub(in crate::api::http) fn written(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let response = AclTokenUpsertResponse::from_bytes(body)?;
    let reply = match response.tokens.first() {
        Some(token) => json_reply(200, json(token)?, pretty),
        None => empty_reply(200),
    };
    Ok(reply.with_headers(write_headers(response.meta.index)))
}

/// ACL.WhoAmI: the caller's token.
pub(super) fn caller(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let response = WhoAmIResponse::from_bytes(body)?;
    let reply = match response.identity.and_then(|identity| identity.acl_token) {
        Some(token) if token.accessor_id == DISABLED_ACCESSOR => text_reply(400, "ACL support disabled"),
        Some(token) => json_reply(200, json(&token)?, pretty),
        None => text_reply(404, "ACL token not found"),
    };
    Ok(reply.with_headers(read_headers(&response.meta)))
}

/// ACL.ExchangeOneTimeToken.
pub(super) fn exchanged(body: &[u8], pretty: bool) -> Result<HttpReply> {
    let ([token], meta) = split(body, ["Token"])?;
    let token = Option::<AclToken>::decode(&mut Decoder::new(token.unwrap_or(NIL)))?;
    let token = token.as_ref().map_or(Ok("null".to_owned()), json)?;
    Ok(json_reply(200, format!("{{\"Index\":{},\"Token\":{token}}}", meta.index), pretty)
        .with_headers(write_headers(meta.index)))
}

/// Encodes a token with its secret.
fn json(token: &AclToken) -> Result<String> {
    // The hash is converted as a field of its name, so that it is taken for bytes.
    let value = if token.hash.is_nil() { NIL } else { &token.hash.0 };
    let object = json_of(&[&b"\x81\xa4Hash"[..], value].concat(), JsonStyle::PUBLIC)?;
    let hash = object.strip_prefix("{\"Hash\":").unwrap_or_default().trim_end_matches('}');
    let mut out = String::new();
    write_token_json(token, &token.secret_id, hash, "\"0001-01-01T00:00:00Z\"", &mut out);
    Ok(out)
}
