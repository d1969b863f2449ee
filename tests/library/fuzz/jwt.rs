//! Fuzzes the readers of JWTs, key sets and the configuration of auth methods.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use holdfast::internal::api::acl::{Jwt, JwtConfig, KeySource};
use holdfast::internal::base::time::WallTime;
use serde_json::{Value, json};

use crate::rig::hostile::fuzz::fuzz;

#[test]
fn only_a_genuine_jwt_is_verified_and_no_input_panics() {
    let vectors: Vec<Value> = serde_json::from_str(include_str!("../../rig/jwts.json")).unwrap();
    let all = |field: &str| vectors.iter().map(|it| it[field].clone()).collect::<Value>();
    let jwts: Vec<&str> =
        vectors.iter().flat_map(|it| it["jwts"].as_array().unwrap()).flat_map(Value::as_str).collect();
    let settings = json!({
        "JWTValidationPubKeys": all("pem"), "BoundAudiences": ["a"], "ClockSkewLeeway": "1m",
        "ClaimMappings": { "/a/0": "a" }, "ListClaimMappings": { "aud": "b" },
    });
    let config = JwtConfig::parse(&settings.to_string()).unwrap();
    let keys = config.read_pem().unwrap();
    let source = KeySource { url: "http://a/".to_owned(), is_issuer: false, authorities: String::new() };
    let claims = json!({ "aud": ["a"], "exp": 1e18, "nbf": -1, "a": [1.5] });
    let documents = [settings, json!({ "keys": all("jwk") }), claims].map(|it| it.to_string().into_bytes());
    let samples: Vec<Vec<u8>> = jwts.iter().map(|jwt| jwt.as_bytes().to_vec()).chain(documents).collect();
    fuzz("JWTs", &samples, |input| {
        let text = String::from_utf8_lossy(input);
        let wrapped = format!("eyJhbGciOiJFUzI1NiJ9.{}.", URL_SAFE_NO_PAD.encode(input));
        for jwt in [&*text, &wrapped].into_iter().filter_map(Jwt::parse) {
            assert!(!jwt.is_signed_by(&keys) || jwts.contains(&text.trim()), "{text}");
            _ = (config.check(&jwt.claims, WallTime::default()), config.variables(jwt.claims));
        }
        _ = JwtConfig::parse(&text).and_then(|config| config.read_pem());
        let fetched = source.fetch(|_| Ok(input.to_vec())).unwrap_or_default();
        _ = Jwt::parse(jwts[input.len() % jwts.len()]).unwrap().is_signed_by(&fetched);
    });
    super::assert_small();
}
