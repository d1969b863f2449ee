//! Signatures, key sets and the checks of claims. OpenSSL has made the keys and JWTs in `tests/rig/jwts.json`.

use serde_json::json;

use super::config::JwtConfig;
use super::keys::{KeySource, of_pem, of_set};
use super::*;
use crate::api::auth::identity::base64url;
use crate::base::time::WallTime;

fn vectors() -> Vec<Value> {
    serde_json::from_str(include_str!("../../../../tests/rig/jwts.json")).unwrap()
}

fn config(more: Value) -> Result<JwtConfig, String> {
    let mut config = json!({ "JWKSURL": "http://a/" });
    config.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
    JwtConfig::parse(&config.to_string())
}

#[test]
fn each_algorithm_verifies_only_with_its_own_key_and_text() {
    let all = vectors();
    for (signer, text) in all.iter().flat_map(|it| it["jwts"].as_array().unwrap().iter().map(move |jwt| (it, jwt))) {
        let text = text.as_str().unwrap();
        let altered = text.replace(&base64url(br#"{"sub":"s"}"#), &base64url(br#"{"sub":"t"}"#));
        for other in &all {
            let of_jwk = of_set(&json!({ "keys": [other["jwk"]] })).unwrap();
            for keys in [of_jwk, vec![of_pem(other["pem"].as_str().unwrap()).unwrap()]] {
                assert_eq!(Jwt::parse(text).unwrap().is_signed_by(&keys), other == signer, "{text}");
                assert!(!Jwt::parse(&altered).unwrap().is_signed_by(&keys));
            }
        }
    }
}

#[test]
fn a_jwt_chooses_neither_its_algorithm_nor_an_extension() {
    let unsigned = |header: Value| format!("{}.e30.", base64url(header.to_string().as_bytes()));
    for algorithm in ["none", "None", "HS256", "rs256", ""] {
        assert!(!Jwt::parse(&unsigned(json!({ "alg": algorithm }))).unwrap().has_algorithm_in(&[]));
        assert!(config(json!({ "JWTSupportedAlgs": ["RS256", algorithm] })).is_err());
    }
    assert!(Jwt::parse(&unsigned(json!({ "alg": "RS256", "crit": ["b64"] }))).is_none());
    let rsa = &vectors()[0];
    let pss = Jwt::parse(rsa["jwts"][3].as_str().unwrap()).unwrap();
    assert!(pss.has_algorithm_in(&[]) && !pss.has_algorithm_in(&["RS256".to_owned()]));
    let keys = of_set(&json!({ "keys": [rsa["jwk"]] })).unwrap();
    assert!(!pss.is_signed_by(&[JwtKey { algorithm: "RS256".to_owned(), ..keys[0].clone() }]));
}

#[test]
fn claims_are_checked_as_in_consul() {
    let bound = json!({ "BoundAudiences": ["a", "b"], "BoundIssuer": "i" });
    let strict = json!({ "ClockSkewLeeway": "-1s", "ExpirationLeeway": 10_000_000_000_u64 });
    let discovered = json!({ "JWKSURL": "", "OIDCDiscoveryURL": "https://i" });
    for (settings, claims, wanted) in [
        (&bound, json!({ "iss": "i", "aud": "b", "exp": 1000 }), ""),
        (&bound, json!({ "iss": "i", "aud": ["x", "a"], "exp": 1000 }), ""),
        (&bound, json!({ "iss": "i", "aud": "ab", "exp": 1000 }), "another audience"),
        (&bound, json!({ "iss": "i", "exp": 1000 }), "another audience"),
        (&bound, json!({ "aud": "a", "exp": 1000 }), "another issuer"),
        (&json!({}), json!({ "aud": "a", "exp": 1000 }), "no BoundAudiences"),
        (&json!({}), json!({}), "none of exp"),
        (&json!({}), json!({ "exp": "1000" }), "no number"),
        (&json!({}), json!({ "exp": 940 }), ""),
        (&json!({}), json!({ "exp": 939.5 }), "expired"),
        (&json!({}), json!({ "iat": 790 }), ""),
        (&json!({}), json!({ "iat": 789 }), "expired"),
        (&json!({}), json!({ "nbf": 1061, "exp": 2000 }), "not valid yet"),
        (&json!({}), json!({ "exp": 2000 }), "not valid yet"),
        (&strict, json!({ "iat": 990 }), ""),
        (&strict, json!({ "iat": 989 }), "expired"),
        (&discovered, json!({ "iss": "https://i", "aud": "a", "exp": 2000 }), ""),
        (&discovered, json!({ "iss": "https://i", "iat": 1000 }), "no exp"),
        (&discovered, json!({ "iss": "https://i", "nbf": 1000, "exp": 0 }), "no exp"),
        (&discovered, json!({ "iss": "https://j", "exp": 2000 }), "another issuer"),
    ] {
        let now = WallTime::from_unix_nanos(1000 * 1_000_000_000);
        let why = config(settings.clone()).unwrap().check(claims.as_object().unwrap(), now).err().unwrap_or_default();
        assert!(why.contains(wanted) && why.is_empty() == wanted.is_empty(), "{settings} {claims}: {why}");
    }
}

#[test]
fn mistakes_in_a_configuration_are_named() {
    for (settings, wanted) in [
        (json!({ "JWKSURL": null }), "exactly one of"),
        (json!({ "JWTValidationPubKeys": ["a"] }), "exactly one of"),
        (json!({ "JWKSURL": "file:///etc/passwd" }), "JWKSURL: must be a URL"),
        (json!({ "JWKSCACert": "a" }), "the CA of JWKSURL"),
        (json!({ "JWKSURL": "", "JWTValidationPubKeys": ["a"] }), "key 1 of"),
        (json!({ "BoundAudience": ["a"] }), "\"BoundAudience\" is not served"),
        (json!({ "boundissuer": "a", "BoundIssuer": "b" }), "twice"),
        (json!({ "ClaimMappings": { "a": "x", "b": "x" } }), "two claims"),
        (json!({ "JWTSupportedAlgs": ["ES512"] }), "it may have"),
    ] {
        let why = config(settings).and_then(|config| config.read_pem()).unwrap_err();
        assert!(why.contains(wanted), "{why}");
    }
}

#[test]
fn discovery_trusts_only_the_issuers_own_document() {
    let source = KeySource { url: "https://i/".to_owned(), is_issuer: true, authorities: String::new() };
    let set = json!({ "keys": [{ "kty": "oct", "k": "AA" }, vectors()[1]["jwk"]] });
    for (issuer, place, is_good) in
        [("https://i/", "https://k", true), ("https://j/", "https://k", false), ("https://i/", "http://k", false)]
    {
        let document = json!({ "issuer": issuer, "jwks_uri": place });
        let is_document = |url: &str| url == "https://i/.well-known/openid-configuration";
        let keys = source.fetch(|url| Ok(if is_document(url) { &document } else { &set }.to_string().into_bytes()));
        assert_eq!(keys.map(|keys| keys.len()).ok(), is_good.then_some(1));
    }
}
