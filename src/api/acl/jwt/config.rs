//! The `Config` of an auth method, and the checks that it makes of a JWT's claims.
//!
//! The defaults are those of Consul 1.22 (`internal/go-sso/oidcauth`).

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::api::http::go_duration;
use crate::base::time::WallTime;
use crate::config::node::url::CheckUrl;
use crate::wire::body::consul_acl::JwtKey;
use crate::wire::pem;

use super::keys::{self, KeySource};
use super::{TRIED_KEYS_MAX, verifier};

/// Maximum length of a configuration as JSON, in bytes.
const CONFIG_BYTES_MAX: usize = 64 * 1024;
/// The defaults for the lifetime of a JWT that lacks its beginning or its end, and for clock skew, in seconds.
const LIFETIME_SECONDS: f64 = 150.0;
const SKEW_SECONDS: f64 = 60.0;

/// A method's configuration.
pub struct JwtConfig {
    /// `None` if the keys are in `pem_keys`.
    pub(crate) source: Option<KeySource>,
    pem_keys: Vec<String>,
    pub(crate) algorithms: Vec<String>,
    audiences: Vec<String>,
    issuer: String,
    /// The variable that each claim is mapped to, for single values and for lists.
    values: BTreeMap<String, String>,
    lists: BTreeMap<String, String>,
    /// In seconds: the lifetime without `exp`, that without `nbf` and `iat`, and the clock skew.
    leeways: [f64; 3],
}

/// The fields that have not been read, by their names in lower case.
struct Fields(BTreeMap<String, (String, Value)>);

impl Fields {
    fn take<T: DeserializeOwned + Default>(&mut self, name: &str, kind: &str) -> Result<T, String> {
        let value = self.0.remove(&name.to_ascii_lowercase());
        value.map_or(Ok(T::default()), |(_, value)| T::deserialize(value)).map_err(|_| format!("{name} must be {kind}"))
    }

    fn text(&mut self, name: &str) -> Result<String, String> {
        self.take(name, "a string")
    }

    /// As in Consul, one string stands for a list of it.
    fn texts(&mut self, name: &str) -> Result<Vec<String>, String> {
        if let Some((_, value @ Value::String(_))) = self.0.get_mut(&name.to_ascii_lowercase()) {
            *value = Value::Array(vec![value.take()]);
        }
        self.take(name, "a list of strings")
    }

    fn mappings(&mut self, name: &str) -> Result<BTreeMap<String, String>, String> {
        let mappings: BTreeMap<String, String> = self.take(name, "an object of strings")?;
        let mut variables: Vec<&String> = mappings.values().collect();
        variables.sort_unstable();
        match variables.windows(2).find(|pair| pair[0] == pair[1]) {
            Some(pair) => Err(format!("{name} maps two claims to {:?}", pair[0])),
            None => Ok(mappings),
        }
    }

    /// Returns a leeway in seconds. Zero selects the default, and a negative one means none.
    fn leeway(&mut self, name: &str, default: f64) -> Result<f64, String> {
        let nanos = match self.take(name, "a duration")? {
            Value::Null => Some(0),
            Value::String(text) => go_duration(&text),
            other => other.as_i64(),
        };
        let nanos = nanos.ok_or_else(|| format!("{name} must be a duration such as \"60s\", or nanoseconds"))?;
        Ok(if nanos == 0 { default } else { nanos.max(0) as f64 / 1e9 })
    }

    fn source(&mut self, is_issuer: bool, [url, ca]: [&str; 2]) -> Result<Option<KeySource>, String> {
        let source = KeySource { url: self.text(url)?, is_issuer, authorities: self.text(ca)? };
        match (&*source.url, &*source.authorities) {
            ("", "") => Ok(None),
            ("", _) => Err(format!("{ca} needs {url}")),
            (text, _) => CheckUrl::parse(text).map(|_| Some(source.clone())).map_err(|why| format!("{url}: {why}")),
        }
    }
}

fn is_empty(value: &Value) -> bool {
    [Value::Null, json!(false), json!(""), json!([]), json!({})].contains(value)
}

impl JwtConfig {
    /// Parses a configuration, but not the PEM texts in it.
    ///
    /// # Errors
    /// The text for the method's author.
    pub fn parse(json: &str) -> Result<JwtConfig, String> {
        if json.len() > CONFIG_BYTES_MAX {
            return Err(format!("it is longer than {CONFIG_BYTES_MAX} bytes"));
        }
        let given: Map<String, Value> = serde_json::from_str(json).map_err(|_| "it must be an object")?;
        let mut fields = Fields(BTreeMap::new());
        for (name, value) in given.into_iter().filter(|(_, value)| !is_empty(value)) {
            if let Some((name, _)) = fields.0.insert(name.to_ascii_lowercase(), (name, value)) {
                return Err(format!("the field {name:?} is there twice"));
            }
        }
        let of_set = fields.source(false, ["JWKSURL", "JWKSCACert"])?;
        let of_issuer = fields.source(true, ["OIDCDiscoveryURL", "OIDCDiscoveryCACert"])?;
        let pem_keys = fields.texts("JWTValidationPubKeys")?;
        if [of_set.is_some(), of_issuer.is_some(), !pem_keys.is_empty()].iter().filter(|is| **is).count() != 1 {
            return Err("exactly one of JWKSURL, JWTValidationPubKeys and OIDCDiscoveryURL must be set".to_owned());
        }
        let config = JwtConfig {
            source: of_set.or(of_issuer),
            pem_keys,
            algorithms: fields.texts("JWTSupportedAlgs")?,
            audiences: fields.texts("BoundAudiences")?,
            issuer: fields.text("BoundIssuer")?,
            values: fields.mappings("ClaimMappings")?,
            lists: fields.mappings("ListClaimMappings")?,
            leeways: [
                fields.leeway("ExpirationLeeway", LIFETIME_SECONDS)?,
                fields.leeway("NotBeforeLeeway", LIFETIME_SECONDS)?,
                fields.leeway("ClockSkewLeeway", SKEW_SECONDS)?,
            ],
        };
        if let Some((name, _)) = fields.0.values().next() {
            return Err(format!("the field {name:?} is not served"));
        }
        // A list of all of Consul's algorithms has ES512, which no key here can use.
        let is_usable = |name: &String| verifier(name).is_some();
        let is_tolerated = |name: &String| name == "ES512" && config.algorithms.iter().any(is_usable);
        match config.algorithms.iter().find(|name| !is_usable(name) && !is_tolerated(name)) {
            Some(name) => Err(format!(
                "JWTSupportedAlgs has {name:?}; it may have RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384 and EdDSA"
            )),
            None => Ok(config),
        }
    }

    /// Checks the PEM texts, and returns the keys among them.
    pub fn read_pem(&self) -> Result<Vec<JwtKey>, String> {
        if let Some(source) = self.source.as_ref().filter(|source| !source.authorities.is_empty()) {
            let unread = |error: pem::PemError| format!("the CA of {}: {}", source.setting(), error.cause());
            pem::authorities(source.authorities.as_bytes()).map_err(unread)?;
        }
        if self.pem_keys.len() > TRIED_KEYS_MAX {
            return Err(format!("JWTValidationPubKeys has more than {TRIED_KEYS_MAX} keys"));
        }
        let read = |(nth, text): (usize, &String)| {
            keys::of_pem(text).map_err(|why| format!("key {} of JWTValidationPubKeys: {why}", nth + 1))
        };
        self.pem_keys.iter().enumerate().map(read).collect()
    }

    /// Checks the issuer, the audience and the times.
    ///
    /// # Errors
    /// The reason, which quotes no claim.
    pub fn check(&self, claims: &Map<String, Value>, now: WallTime) -> Result<(), &'static str> {
        let claim = |name: &str| claims.get(name).unwrap_or(&Value::Null);
        let of_url = self.source.as_ref().filter(|source| source.is_issuer).map(|source| &source.url);
        if of_url.into_iter().chain([&self.issuer]).any(|issuer| !issuer.is_empty() && claim("iss") != issuer) {
            return Err("it is from another issuer");
        }
        let audiences = match claim("aud") {
            Value::Null => &[][..],
            Value::Array(all) => all,
            one => std::slice::from_ref(one),
        };
        match self.audiences.is_empty() {
            true if audiences.is_empty() || of_url.is_some() => {}
            true => return Err("it has an audience, and the method has no BoundAudiences"),
            false if self.audiences.iter().any(|bound| audiences.iter().any(|it| it == bound)) => {}
            false => return Err("it is for another audience"),
        }
        let time = |name| match claim(name) {
            Value::Null => Ok(None),
            time => time.as_f64().map(|it| Some(it).filter(|it| *it != 0.0)).ok_or("one of its times is no number"),
        };
        let (issued, begins, ends) = (time("iat")?, time("nbf")?, time("exp")?);
        // OpenID Connect Core 1.0, section 2.
        if of_url.is_some() && ends.is_none() {
            return Err("it has no exp");
        }
        let ([lifetime, lead, skew], now) = (self.leeways, now.unix_seconds() as f64);
        let start = issued.into_iter().chain(begins).reduce(f64::max);
        let ends = ends.or(start.map(|start| start + lifetime)).ok_or("it has none of exp, nbf and iat")?;
        // Consul's discovery leaves a JWT without a beginning valid until its end.
        let begins = start.or(of_url.is_none().then_some(ends - lead));
        match begins {
            _ if now > ends + skew => Err("it has expired"),
            Some(begins) if now < begins - skew => Err("it is not valid yet"),
            _ => Ok(()),
        }
    }

    /// Whether a claim is mapped to this name in `map`, which is `value` or `list`.
    pub(crate) fn maps(&self, map: &str, name: &str) -> bool {
        [("value", &self.values), ("list", &self.lists)]
            .iter()
            .any(|(it, mappings)| *it == map && mappings.values().any(|variable| variable == name))
    }

    /// Returns the object that selectors see, with `value` and `list`. An absent claim is absent there too.
    ///
    /// # Errors
    /// A claim cannot be a string, or a list of strings.
    pub fn variables(&self, claims: Map<String, Value>) -> Result<Value, String> {
        let claims = Value::Object(claims);
        let text = |value: &Value| match value {
            Value::String(_) => Some(value.clone()),
            Value::Bool(_) | Value::Number(_) => Some(value.to_string().into()),
            _ => None,
        };
        let list =
            |value: &Value| value.as_array().map_or(std::slice::from_ref(value), |all| all).iter().map(text).collect();
        let mapped = |mappings: &BTreeMap<String, String>, convert: &dyn Fn(&Value) -> Option<Value>| {
            let mut variables = Map::new();
            for (claim, variable) in mappings {
                let found = if claim.starts_with('/') { claims.pointer(claim) } else { claims.get(claim) };
                if let Some(value) = found.filter(|value| !value.is_null()) {
                    let value = convert(value).ok_or_else(|| format!("its claim {claim:?} has the wrong type"))?;
                    variables.insert(variable.clone(), value);
                }
            }
            Ok::<_, String>(variables)
        };
        Ok(json!({ "value": mapped(&self.values, &text)?, "list": mapped(&self.lists, &list)? }))
    }
}
