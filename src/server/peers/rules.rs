//! Handles differences in settings that must be equal on all servers: `acl.enabled`, `consul.default_policy`,
//! `consul.namespace`, `variables.max_size`, `locks.min_ttl` and `consul.max_value_size`.
//!
//! Servers exchange these rules in their hellos. A server that accepts more than another voter does not lead. A server
//! without ACLs among servers with ACLs does not answer requests either: it forwards everything to the leader, which
//! checks tokens. ACLs can thus be enabled one server at a time, and a forgotten server exposes nothing.

use std::cmp::Reverse;

use crate::api::{ServerEntry, ServerStatus};
use crate::server::context::ServerContext;
use crate::wire::raft::Rules;

use super::Peers;

/// Returns a sort key that is higher for stricter rules. ACLs rank first, and the order is total, so any set of servers
/// has a strictest one. A named namespace ranks above the default, which a forgotten server has.
fn strictness(rules: &Rules) -> (bool, bool, &str, Reverse<u64>, u64, Reverse<u64>) {
    (
        rules.acl_enabled,
        !rules.consul_allows,
        &rules.consul_namespace,
        Reverse(rules.variables_max_bytes),
        rules.locks_min_ttl_ms,
        Reverse(rules.consul_max_value_bytes),
    )
}

/// Returns a message that names the setting in which a server accepts more than another.
fn difference((name, own): (&str, &Rules), (other, others): (&str, &Rules)) -> String {
    let (key, here, there) = if own.acl_enabled != others.acl_enabled {
        ("acl.enabled", own.acl_enabled.to_string(), others.acl_enabled.to_string())
    } else if own.consul_allows != others.consul_allows {
        let shown = |allows: bool| if allows { "allow" } else { "deny" }.to_owned();
        ("consul.default_policy", shown(own.consul_allows), shown(others.consul_allows))
    } else if own.consul_namespace != others.consul_namespace {
        let shown = |name: &str| if name.is_empty() { "default" } else { name }.to_owned();
        ("consul.namespace", shown(&own.consul_namespace), shown(&others.consul_namespace))
    } else if own.variables_max_bytes != others.variables_max_bytes {
        ("variables.max_size", own.variables_max_bytes.to_string(), others.variables_max_bytes.to_string())
    } else if own.locks_min_ttl_ms == others.locks_min_ttl_ms {
        ("consul.max_value_size", own.consul_max_value_bytes.to_string(), others.consul_max_value_bytes.to_string())
    } else {
        ("locks.min_ttl", format!("{}ms", own.locks_min_ttl_ms), format!("{}ms", others.locks_min_ttl_ms))
    };
    format!(
        "{name} does not lead: its {key} is {here}, that of {other} is {there}, and it must be equal on all servers"
    )
}

/// The attributes of a voter that the comparison of rules needs.
struct Voter<'a> {
    name: &'a str,
    is_alive: bool,
    rules: &'a Rules,
}

/// Returns the stricter voter that a server must defer to, if any. Stricter voters count if one is alive, or if they
/// are a majority of `voters`.
fn stricter<'a>(own: &Rules, known: &'a [Voter<'a>], voters: usize) -> Option<&'a Voter<'a>> {
    let stricter = || known.iter().filter(|voter| strictness(voter.rules) > strictness(own));
    // A minority of dead voters must not block the others.
    let counts = stricter().any(|voter| voter.is_alive) || stricter().count() * 2 > voters;
    stricter().max_by_key(|voter| (voter.is_alive, strictness(voter.rules))).filter(|_| counts)
}

impl Peers {
    /// Marks each entry whose server accepts more than the others. Returns that difference for this server, if any, and
    /// whether this server is barred from answering requests.
    pub(in crate::server) fn compare_rules(
        &self,
        cx: &ServerContext<'_>,
        entries: &mut [ServerEntry],
    ) -> (Option<String>, bool) {
        let machine = &self.machine;
        let rules_of = |id: &str| match machine.peer_table.peer(id) {
            _ if id == cx.settings.server_id => Some(&machine.rules),
            peer => Some(&peer?.hello.as_ref()?.rules),
        };
        let voters = entries.iter().filter(|entry| entry.voter && entry.is_member);
        let count = voters.clone().count();
        let is_alive = |entry: &ServerEntry| entry.status == ServerStatus::Alive;
        let known = voters.filter_map(|entry| {
            Some(Voter { name: &entry.name, is_alive: is_alive(entry), rules: rules_of(&entry.id)? })
        });
        let known: Vec<Voter<'_>> = known.collect();
        let lax = |entry: &ServerEntry| {
            let own = rules_of(&entry.id)?;
            let other = stricter(own, &known, count)?;
            Some(difference((&entry.name, own), (other.name, other.rules)))
        };
        let all: Vec<Option<String>> = entries.iter().map(lax).collect();
        let closed = |rules: &Rules| (rules.acl_enabled, rules.acl_enabled && !rules.consul_allows);
        let is_open =
            stricter(&machine.rules, &known, count).is_some_and(|other| closed(other.rules) > closed(&machine.rules));
        // No member has reported its rules yet. If ACLs were ever bootstrapped, the others may require tokens.
        let members = entries.iter().filter(|entry| entry.is_member && entry.id != cx.settings.server_id);
        let has_hello = |entry: &ServerEntry| machine.peer_table.hello_of(&entry.id).is_some();
        let is_unsure = !machine.rules.acl_enabled
            && members.clone().next().is_some()
            && !members.clone().any(has_hello)
            && cx.current_state.load().acl_bootstrap_index().0 > 0;
        for (entry, lax) in entries.iter_mut().zip(all) {
            entry.lax = lax;
        }
        let own = entries.iter().find(|entry| entry.id == cx.settings.server_id);
        (own.and_then(|entry| entry.lax.clone()), is_open || is_unsure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn default_policy_ranks_after_acls_and_before_the_limits() {
        let denies = Rules { acl_enabled: true, variables_max_bytes: 200, ..Rules::default() };
        let allows = Rules { consul_allows: true, variables_max_bytes: 100, ..denies.clone() };
        let yields = |own, rules| stricter(own, &[Voter { name: "a", is_alive: true, rules }], 3).is_some();
        let open = Rules::default();
        assert_eq!([yields(&allows, &denies), yields(&denies, &allows)], [true, false]);
        assert_eq!([yields(&open, &allows), yields(&allows, &open)], [true, false]);
    }

    #[test]
    fn permissive_server_yields_to_stricter_members_or_a_majority() {
        let rules = |acl_enabled, max| Rules {
            acl_enabled,
            variables_max_bytes: max,
            locks_min_ttl_ms: 10_000,
            ..Rules::default()
        };
        let all = [rules(false, 100), rules(true, 100), rules(true, 200)];
        let [open, strict, large] = &all;
        let voter = |name, rules, is_alive| Voter { name, is_alive, rules };
        type Case<'a> = (&'static str, &'a Rules, Vec<Voter<'a>>, usize, Option<&'static str>);
        let cases: Vec<Case<'_>> = vec![
            ("all the same", open, vec![voter("a", open, true), voter("b", open, true)], 3, None),
            ("one is stricter", open, vec![voter("a", open, true), voter("b", strict, true)], 3, Some("b")),
            ("it is gone", open, vec![voter("a", open, true), voter("b", strict, false)], 3, None),
            ("most are gone", open, vec![voter("a", strict, false), voter("b", strict, false)], 3, Some("b")),
            ("a larger limit", large, vec![voter("a", strict, true), voter("b", open, true)], 3, Some("a")),
            ("the strictest", strict, vec![voter("a", large, true), voter("b", open, true)], 3, None),
        ];
        for (name, own, others, voters, expected) in cases {
            assert_eq!(stricter(own, &others, voters).map(|other| other.name), expected, "{name}");
        }
        let text = difference(("s1", open), ("s2", strict));
        assert!(text.contains("its acl.enabled is false, that of s2 is true"), "{text}");
        assert!(difference(("s1", large), ("s2", strict)).contains("variables.max_size is 200"));
        let [usual, raised] = [1 << 19, 1 << 20].map(|bytes| Rules { consul_max_value_bytes: bytes, ..strict.clone() });
        assert!(strictness(&raised) < strictness(&usual));
        assert!(difference(("s1", &raised), ("s2", strict)).contains("consul.max_value_size is 1048576"));
        let named = Rules { consul_namespace: "db".to_owned(), ..large.clone() };
        assert_eq!(stricter(strict, &[voter("b", &named, true)], 3).map(|other| other.name), Some("b"));
        assert!(difference(("s1", strict), ("s2", &named)).contains("consul.namespace is default, that of s2 is db"));
    }
}
