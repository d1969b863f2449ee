//! Decides which token is the agent's default one and which DNS uses, and keeps the facts for that in `node.state_dir`.
//!
//! A token from `agent/token/` wins. Without one, the configured token applies. A machine that has moved from
//! Consul has that token in two places, Consul's files and the copy that `join` has made, and the later change counts.

use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::from_consul::{Record, token_files};
use super::services_dir;
use super::state_dir::{read_stored, write_json};
use crate::api::service::agent_call::TokenOrders;
use crate::base::secret::Token;
use crate::config::Config;
use crate::edge::consul::settings::{ConsulSettings, LocalTokens, Mode, Verdict};
use crate::wire::body::registration::token_digest;

const FILE: &str = "default-token.json";
const FORMAT: u32 = 1;
const FILE_BYTES_MAX: u64 = 64 << 10;

const HIDDEN: &str = "the default token that was set through agent/token/default hides another one in the files; set an \
                      empty token there to use that";

/// The contents of the file. It has no `Debug`, because it contains a token.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Stored {
    format: u32,
    /// The default token and the one for DNS that were set through the API; empty for none.
    of_api: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    dns_of_api: String,
    /// Likewise the token for the services of Consul's files.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    files_of_api: String,
    /// Likewise the token of a client without a certificate.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    agent_of_api: String,
    /// The default token and the one for DNS.
    in_files: [Followed; 2],
    #[serde(default, skip_serializing_if = "Option::is_none")]
    inherited_dns: Option<InheritedDns>,
}

/// A token for DNS that was set through the API of the Consul whose volume this agent has taken over.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
struct InheritedDns {
    token: String,
    /// The digest of the token for DNS in the settings at that time. The inherited token ends when this one changes,
    /// or with a call of `agent/token/dns`.
    hides: String,
}

/// Returns the digest of the token that DNS has of its own, or of an empty one if DNS uses the default token.
fn own_dns_digest([default, dns]: [&Token; 2]) -> String {
    token_digest(if dns == default { "" } else { &dns.0 })
}

/// The history of one token of Consul's files.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Followed {
    /// The token when the files were last read whole; `None` before.
    last: Option<String>,
    /// The digest of the configured token when the one in the files changed; empty if it never has.
    replaces: String,
}

impl Followed {
    /// Returns the later of the two tokens. With `is_pinned`, the configured one was set through Consul's API.
    fn follow<'a>(&mut self, (in_files, configured): (&'a str, &'a str), is_pinned: bool, unpins: bool) -> &'a str {
        let last = self.last.replace(in_files.to_owned());
        if last.is_none() && !is_pinned && in_files != configured {
            log::warn!(
                "a token in Consul's files is not the configured one; \"holdfast join --from-consul\" copies it"
            );
        }
        // An agent that has not lent the previous token of the files lends no later one either.
        let has_changed = last.is_some_and(|last| last != in_files && (last.is_empty() || !configured.is_empty()));
        if if is_pinned && self.replaces.is_empty() { unpins } else { has_changed } {
            self.replaces = token_digest(configured);
        }
        if self.replaces == token_digest(configured) { in_files } else { configured }
    }
}

impl Stored {
    fn read(state_dir: &Path) -> Result<Stored, String> {
        let parse = |bytes: &[u8]| serde_json::from_slice(bytes).ok().filter(|stored: &Stored| stored.format == FORMAT);
        let remedy = "delete it, and set the default token again";
        // An empty file is refused, or callers would get back a token that an operator has replaced.
        read_stored((&state_dir.join(FILE), FILE_BYTES_MAX), parse, None, remedy).map(Option::unwrap_or_default)
    }

    fn write(&self, state_dir: &Path) -> Result<(), String> {
        write_json(&state_dir.join(FILE), &Stored { format: FORMAT, ..self.clone() })
    }

    /// Returns the tokens that Consul's files had when they were last read whole.
    fn last_in_files(&self) -> Option<LocalTokens> {
        let [default, dns] = self.in_files.clone().map(|followed| followed.last);
        let (default, dns) = (default.clone().or(dns.clone())?, dns.or(default)?);
        log::warn!("Consul's files have an error, or no ACLs any more, so the default token stays as it was");
        Some(LocalTokens { default, dns })
    }
}

/// Stores the tokens that were set through Consul's API, which win over the `configured` ones.
pub(super) fn inherit(state_dir: &Path, tokens: LocalTokens, configured: [&Token; 2]) -> Result<(), String> {
    let dns = Some(tokens.dns).filter(|token| !token.is_empty());
    let inherited_dns = dns.map(|token| InheritedDns { token, hides: own_dns_digest(configured) });
    Stored { of_api: tokens.default, inherited_dns, ..Stored::read(state_dir)? }.write(state_dir)
}

/// Returns the tokens of `agent/token/config_file_service_registration` and `agent/token/agent`, which [`in_force`] has
/// stored; empty for none.
pub(super) fn for_files_and_agent(state_dir: &Path) -> Result<[Token; 2], String> {
    Stored::read(state_dir).map(|stored| [stored.files_of_api, stored.agent_of_api].map(Token))
}

/// Returns the tokens in Consul's files, unless one of these cannot be read.
fn of_consuls_files(config: &Config) -> Option<LocalTokens> {
    let paths = services_dir::list(config.node.services_dir.as_deref()?).ok()?;
    let consul = ConsulSettings::read(Mode::Join, &paths);
    let is_whole = consul.losses().all(|loss| loss.verdict != Verdict::Refused);
    (is_whole && consul.acls.are_on()).then(|| consul.acls.local.in_force(&LocalTokens::default()))
}

/// Returns the default token and the one for DNS, given the `configured` ones. `orders` are new tokens from the API.
///
/// # Errors
/// The stored facts cannot be read, or an order cannot be stored.
pub(in crate::edge) fn in_force(
    config: &Config,
    configured: [&Token; 2],
    orders: &TokenOrders,
) -> Result<[Token; 2], String> {
    let state_dir = &config.node.state_dir;
    let before = Stored::read(state_dir)?;
    let (order, mut stored) = (orders.default.as_ref(), before.clone());
    if let Some(token) = order {
        stored.of_api.clone_from(&token.0);
    }
    if let Some(token) = &orders.files {
        stored.files_of_api.clone_from(&token.0);
    }
    if let Some(token) = &orders.agent {
        stored.agent_of_api.clone_from(&token.0);
    }
    if let Some(token) = &orders.dns {
        (stored.dns_of_api, stored.inherited_dns) = (token.0.clone(), None);
    }
    let (mut tokens, mut hides) = (configured.map(|token| token.0.clone()), false);
    if let Some(record) = Record::read(state_dir)?
        && let Some(files) = of_consuls_files(config).or_else(|| before.last_in_files())
    {
        let unpins = order.is_some_and(|token| token.0.is_empty());
        let is_pinned = [!record.tokens.default.is_empty(), !record.tokens.dns.is_empty()];
        let unpins_dns = is_pinned[1] && orders.dns.as_ref().is_some_and(|token| token.0.is_empty());
        // DNS had the default token unless it had one of its own.
        let follows = tokens[0] == tokens[1] && files.default == files.dns;
        let (in_files, copies) = ([&files.default, &files.dns], token_files(state_dir));
        let sources: [&Option<PathBuf>; 2] = [&config.consul_token_file, &config.dns_token_file];
        // An editor may have chosen another file.
        for nth in (0..2).filter(|nth| sources[*nth].as_ref().is_none_or(|file| *file == copies[*nth])) {
            let pair = (in_files[nth].as_str(), configured[nth].0.as_str());
            let is_pinned = is_pinned[nth] || (follows && is_pinned[0]);
            let unpins = if nth == 0 { unpins } else { unpins_dns || (unpins && follows) };
            stored.in_files[nth].follow(pair, is_pinned, unpins).clone_into(&mut tokens[nth]);
        }
        hides = is_pinned[0] && !["", &tokens[0]].contains(&&*files.default);
    }
    if !stored.of_api.is_empty() {
        hides = !["", &stored.of_api].contains(&&*tokens[0]);
        let former = tokens[0].clone();
        tokens.iter_mut().filter(|token| **token == former).for_each(|token| token.clone_from(&stored.of_api));
    }
    if config.token_only_for_https && configured[1].0.is_empty() {
        tokens[1].clear();
    }
    stored.inherited_dns.take_if(|inherited| inherited.hides != own_dns_digest(configured));
    if let Some(inherited) = &stored.inherited_dns {
        tokens[1].clone_from(&inherited.token);
    }
    if !stored.dns_of_api.is_empty() {
        tokens[1].clone_from(&stored.dns_of_api);
    }
    if hides && order.is_none() {
        log::warn!("{HIDDEN}");
    }
    if stored != before
        && let Err(why) = stored.write(state_dir)
    {
        if *orders != TokenOrders::default() {
            return Err(why);
        }
        log::warn!("{why}");
    }
    Ok(tokens.map(Token))
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::config::Overrides;

    /// A machine that has moved from Consul.
    struct Moved(tempfile::TempDir, Config);

    impl Moved {
        fn new(of_api: &str) -> Moved {
            let dir = tempfile::tempdir().unwrap();
            let text = format!(
                "role = 'relay'\nrelay.servers = ['a:1']\nnode.enabled = true\nnode.state_dir = {0:?}\n\
                 node.services_dir = {1:?}",
                dir.path(),
                dir.path().join("consul.d")
            );
            fs::create_dir(dir.path().join("consul.d")).unwrap();
            let mut record = Record::default();
            record.tokens.default = of_api.to_owned();
            record.write(dir.path()).unwrap();
            Moved(dir, Config::parse("", &text, &Overrides::default(), "h").unwrap())
        }

        fn tokens(&self, in_files: &str, configured: &str, order: Option<&str>) -> String {
            let text = format!("acl {{ enabled = true tokens {{ default = {in_files} }} }}");
            fs::write(self.0.path().join("consul.d/a.hcl"), text).unwrap();
            let (configured, order) = (Token(configured.to_owned()), order.map(|it| Token(it.to_owned())));
            let orders = TokenOrders { default: order, ..TokenOrders::default() };
            in_force(&self.1, [&configured; 2], &orders).unwrap().map(|token| token.0).concat()
        }
    }

    #[test]
    fn the_later_change_counts_and_the_api_wins_until_it_is_cleared() {
        let moved = Moved::new("");
        for (in_files, configured, order, expected) in [
            (r#""a""#, "e", None, "ee"),
            (r#""b""#, "e", None, "bb"),
            ("{{", "e", None, "bb"),
            (r#""b""#, "e", None, "bb"),
            (r#""b""#, "f", None, "ff"),
            (r#""c""#, "f", Some("x"), "xx"),
            (r#""d""#, "f", None, "xx"),
            (r#""d""#, "f", Some(""), "dd"),
            (r#""""#, "f", None, ""),
        ] {
            assert_eq!(moved.tokens(in_files, configured, order), expected, "{in_files} {configured} {order:?}");
        }
    }

    #[test]
    fn a_token_from_consuls_api_wins_too() {
        let moved = Moved::new("p");
        for (in_files, order, expected) in
            [(r#""a""#, None, "pp"), (r#""b""#, None, "pp"), (r#""b""#, Some(""), "bb"), (r#""c""#, None, "cc")]
        {
            assert_eq!(moved.tokens(in_files, "p", order), expected, "{in_files} {order:?}");
        }
    }

    #[test]
    fn a_first_token_is_lent_but_none_that_replaces_a_withheld_one() {
        for (before, expected) in [(r#""""#, "bb"), (r#""a""#, "")] {
            let moved = Moved::new("");
            assert_eq!([before, r#""b""#].map(|in_files| moved.tokens(in_files, "", None)), ["", expected]);
        }
        let mut guarded = Moved::new("");
        guarded.1.token_only_for_https = true;
        assert_eq!(guarded.tokens(r#""""#, "", Some("x")), "x");
    }

    #[test]
    fn an_inherited_dns_token_ends_only_with_another_one_in_the_settings() {
        let moved = Moved::new("");
        let fixture = include_bytes!("../../../tests/released/node/default-token-1-dns");
        fs::write(moved.0.path().join(FILE), fixture).unwrap();
        for (configured, expected) in [(["a", "a"], "ad"), (["b", "b"], "bd"), (["b", "c"], "bc"), (["b", "b"], "bb")] {
            let configured = configured.map(|token| Token(token.to_owned()));
            let found = in_force(&moved.1, configured.each_ref(), &TokenOrders::default()).unwrap();
            assert_eq!(found.map(|it| it.0).concat(), expected);
        }
    }

    #[test]
    fn a_dns_token_from_the_api_wins_until_it_is_cleared_and_ends_an_inherited_one() {
        let (moved, configured) = (Moved::new(""), Token("a".to_owned()));
        let fixture = include_bytes!("../../../tests/released/node/default-token-1-dns");
        fs::write(moved.0.path().join(FILE), fixture).unwrap();
        for (default, dns, expected) in [(None, Some("x"), "ax"), (Some("y"), None, "yx"), (None, Some(""), "yy")] {
            let [default, dns] = [default, dns].map(|order| order.map(|it: &str| Token(it.to_owned())));
            let found =
                in_force(&moved.1, [&configured; 2], &TokenOrders { default, dns, ..TokenOrders::default() }).unwrap();
            assert_eq!(found.map(|it| it.0).concat(), expected);
        }
    }

    #[test]
    fn the_stored_tokens_for_dns_and_for_files_outlast_a_change_of_the_default_one() {
        let (moved, configured) = (Moved::new(""), Token("a".to_owned()));
        let fixture = include_bytes!("../../../tests/released/node/default-token-1-api");
        fs::write(moved.0.path().join(FILE), fixture).unwrap();
        let orders = TokenOrders { default: Some(Token("y".to_owned())), ..TokenOrders::default() };
        assert_eq!(in_force(&moved.1, [&configured; 2], &orders).unwrap().map(|it| it.0).concat(), "yd");
        assert!(fs::read_to_string(moved.0.path().join(FILE)).unwrap().contains("files_of_api"));
    }

    #[test]
    fn format_1_is_read() {
        let moved = Moved::new("");
        fs::write(moved.0.path().join(FILE), include_bytes!("../../../tests/released/node/default-token-1")).unwrap();
        assert_eq!([None, Some("")].map(|order| moved.tokens(r#""b""#, "e", order)), ["xx", "bb"]);
    }
}
