//! The names of sites, and what each means to one process.

use crate::base::service::zone::is_label;

/// The default of `datacenter`, which says nothing about the site that an agent belongs to.
const DEFAULT_NAME: &str = "dc1";
/// The labels that have a meaning in DNS at the place of a site's name.
const RESERVED: [&str; 7] = ["service", "node", "addr", "query", "dc", "ns", "ap"];

/// Checks that a name can be a site's.
///
/// # Errors
/// The name is no DNS label, or is reserved.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    if is_label(name.as_bytes()) && !RESERVED.iter().any(|word| word.eq_ignore_ascii_case(name)) {
        return Ok(());
    }
    let (shown, reserved): (String, _) = (name.chars().take(64).collect(), RESERVED.join(", "));
    Err(format!("{shown:?} cannot name a site: use up to 63 letters, digits, - and _, and none of {reserved}"))
}

/// The names that a process knows.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SiteNames {
    /// The name by which the process calls its own site.
    pub(crate) shown: String,
    /// The servers' datacenter; `None` while a relay has not heard from them.
    pub(crate) of_servers: Option<String>,
    /// The other sites.
    pub(crate) linked: Vec<String>,
}

/// The meaning of a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Named<'a> {
    Own,
    /// The linked site with this name.
    Linked(&'a str),
    /// Only the servers can tell.
    Undecided,
    Nothing,
}

impl SiteNames {
    /// Returns the names for a process whose `datacenter` is `configured`. That name counts too, unless it may mean
    /// another site.
    pub(crate) fn new(configured: &str, of_servers: Option<&str>, linked: Vec<String>) -> SiteNames {
        let is_ambiguous = configured == DEFAULT_NAME || linked.iter().any(|it| it.eq_ignore_ascii_case(configured));
        let shown = of_servers.filter(|_| is_ambiguous).unwrap_or(configured).to_owned();
        SiteNames { shown, of_servers: of_servers.map(str::to_owned), linked }
    }

    /// Interprets a name in any letter case.
    pub(crate) fn find(&self, name: &str) -> Named<'_> {
        let Some(of_servers) = &self.of_servers else { return Named::Undecided };
        if self.shown.eq_ignore_ascii_case(name) || of_servers.eq_ignore_ascii_case(name) {
            return Named::Own;
        }
        self.linked.iter().find(|it| it.eq_ignore_ascii_case(name)).map_or(Named::Nothing, |it| Named::Linked(it))
    }

    pub(crate) fn is_linked(&self, name: &str) -> bool {
        !self.linked.is_empty() && matches!(self.find(name), Named::Linked(_))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_agent_answers_to_its_servers_name_and_to_its_own_unless_that_may_mean_another_site() {
        let at = |configured, servers| SiteNames::new(configured, Some(servers), vec!["west".to_owned()]);
        for (configured, servers, shown, meaning) in [
            ("dc1", "dc2", "dc2", Named::Nothing),
            ("dc1", "dc1", "dc1", Named::Own),
            ("east", "dc2", "east", Named::Own),
            ("west", "dc2", "dc2", Named::Linked("west")),
        ] {
            let names = at(configured, servers);
            assert_eq!((&*names.shown, names.find(configured), names.find(servers)), (shown, meaning, Named::Own));
        }
        assert_eq!(SiteNames::new("dc1", None, Vec::new()).find("dc1"), Named::Undecided);
    }
}
