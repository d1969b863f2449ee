//! Parses an entry `provider=k8s …` of Consul's join list, which selects the pods to join.
//!
//! The syntax and the options are those of go-discover, in the version of Consul 1.16.4. No error repeats a value,
//! because the entries of other providers have credentials.

use std::collections::BTreeMap;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use super::consul::{JoinPorts, parse_flag};
use crate::base::crc32c::crc32c;

/// A selection of pods.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PodQuery {
    /// The path and the query of the request to the API server.
    pub(crate) target: String,
    /// Whether the pods are reached at the addresses of their nodes.
    pub(crate) uses_host_network: bool,
    pub(crate) ports: JoinPorts,
}

impl PodQuery {
    /// Parses an entry that names a provider.
    ///
    /// # Errors
    /// The reason why the entry leads to no server.
    pub(crate) fn parse(entry: &str, ports: JoinPorts) -> Result<PodQuery, &'static str> {
        let options = options(entry).ok_or("write KEY=VALUE once for each option, and close every quote")?;
        let option = |name: &str| options.get(name).map(String::as_str).filter(|value| !value.is_empty());
        if option("provider") != Some("k8s") {
            return Err("of the providers, only k8s is asked for the servers; write their names");
        }
        if option("kubeconfig").is_some() {
            return Err("pods are listed only with the service account; leave kubeconfig out");
        }
        let namespace = option("namespace").unwrap_or("default");
        if !namespace.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            return Err("namespace may have only letters, digits and hyphens");
        }
        let uses_host_network = option("host_network").map_or(Some(false), parse_flag);
        let [labels, fields] = ["label_selector", "field_selector"]
            .map(|name| utf8_percent_encode(option(name).unwrap_or_default(), NON_ALPHANUMERIC));
        // With version 0, the API server answers from its cache.
        let query = format!("resourceVersion=0&labelSelector={labels}&fieldSelector={fields}");
        Ok(PodQuery {
            target: format!("/api/v1/namespaces/{namespace}/pods?{query}"),
            uses_host_network: uses_host_network.ok_or("host_network must be true or false")?,
            ports,
        })
    }

    /// Returns the host name that stands for these pods in a list of servers. No name server has its domain (RFC 6761).
    pub(crate) fn host(&self) -> String {
        format!("k8s-pods-{:08x}.invalid", crc32c(format!("{} {}", self.target, self.uses_host_network).as_bytes()))
    }
}

/// Splits `KEY=VALUE KEY="A \"VALUE\""`. Returns `None` for anything else.
fn options(entry: &str) -> Option<BTreeMap<&str, String>> {
    let (mut all, mut rest) = (BTreeMap::new(), entry.trim());
    while !rest.is_empty() {
        let (key, after) = rest.split_once('=').filter(|(key, _)| !key.trim().contains(' '))?;
        let value;
        (value, rest) = match after.trim_start().strip_prefix('"') {
            Some(quoted) => unquoted(quoted)?,
            None => {
                let (word, rest) = after.trim_start().split_once(' ').unwrap_or((after.trim_start(), ""));
                (word.to_owned(), rest)
            }
        };
        rest = rest.trim_start();
        if all.insert(key.trim(), value).is_some() {
            return None;
        }
    }
    Some(all)
}

/// Returns the text up to the closing quote, and what follows that.
fn unquoted(text: &str) -> Option<(String, &str)> {
    let (mut value, mut rest) = (String::new(), text.chars());
    loop {
        match rest.next()? {
            '"' => return Some((value, rest.as_str())),
            '\\' => value.push(rest.next()?),
            other => value.push(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pod_query_encodes_its_selectors_and_names_mistakes() {
        let parse = |entry: &str| PodQuery::parse(entry, JoinPorts::default());
        let query =
            parse(r#" provider=k8s  namespace = infra label_selector="a in (b),c=\"d&" host_network=true"#).unwrap();
        let selectors = "labelSelector=a%20in%20%28b%29%2Cc%3D%22d%26&fieldSelector=";
        assert_eq!(query.target, format!("/api/v1/namespaces/infra/pods?resourceVersion=0&{selectors}"));
        assert!(query.uses_host_network);
        let plain = parse("provider=k8s field_selector=a=b").unwrap();
        assert!(plain.target.contains("/default/") && plain.target.ends_with("=a%3Db") && plain.host() != query.host());
        for (entry, wanted) in [
            ("provider=aws secret_access_key=hunter2", "only k8s"),
            ("provider=k8s kubeconfig=/k", "kubeconfig"),
            ("provider=k8s namespace=../secrets", "namespace"),
            ("provider=k8s host_network=maybe", "host_network"),
            ("provider=k8s label_selector=\"a", "quote"),
            ("provider=k8s namespace=a namespace=b", "once"),
            ("provider=k8s stray namespace=a", "KEY=VALUE"),
        ] {
            assert!(parse(entry).unwrap_err().contains(wanted), "{entry}");
        }
    }
}
