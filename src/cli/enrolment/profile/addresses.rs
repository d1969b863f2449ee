//! Merges the cluster's list of members into the addresses of a profile.
//!
//! An advertised address comes and goes with its server. Any other address is the user's, such as a tunnel's, and
//! stays even while it does not answer.

use super::Profile;

impl Profile {
    pub(in crate::cli::enrolment) fn servers(&self) -> &[String] {
        &self.credentials.record.servers
    }

    /// Whether the addresses are never replaced.
    pub(in crate::cli::enrolment) fn is_fixed(&self) -> bool {
        self.credentials.record.has_fixed_servers
    }

    /// Returns the addresses that are no member's, if the profile does not tell whether they once were.
    pub(in crate::cli::enrolment) fn of_unknown_origin(&self, members: &[String]) -> Vec<String> {
        let is_unknown =
            |address: &&String| !self.is_fixed() && self.advertised.is_empty() && !members.contains(address);
        self.servers().iter().filter(is_unknown).cloned().collect()
    }

    /// Takes up the members' addresses. `answering` are those that have just answered, the preferred one first.
    pub(in crate::cli::enrolment) fn learn(&mut self, members: &[String], answering: &[String]) {
        if self.is_fixed() {
            return;
        }
        let is_users = |address| !self.advertised.is_empty() && !self.advertised.contains(address);
        let others = self.servers().iter().filter(|address| !members.contains(address));
        let kept: Vec<String> = others.filter(|one| answering.contains(one) || is_users(one)).cloned().collect();
        // A former member's address stays only as long as it is the one that answers.
        let former = kept.iter().filter(|address| self.advertised.contains(address));
        let mut advertised: Vec<String> = members.iter().chain(former).cloned().collect();
        advertised.sort();
        let mut servers = [members, kept.as_slice()].concat();
        servers.sort_by_key(|address| !(kept.contains(address) && answering.first() == Some(address)));
        (self.credentials.record.servers, self.advertised) = (servers, advertised);
    }

    /// Removes an address, unless it is the only one.
    pub(in crate::cli::enrolment) fn forget(&mut self, address: &str) {
        if self.servers().iter().any(|other| other != address) {
            self.credentials.record.servers.retain(|one| one != address);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::edge::enrolment::store::Credentials;

    fn list(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn former_members_go_and_other_addresses_stay() {
        for (servers, advertised, answering, expected) in [
            ("a gone", "a gone", "a", "a b"),
            ("tunnel", "a", "tunnel", "tunnel a b"),
            ("tunnel a", "a", "a", "a b tunnel"),
            ("old", "old", "old", "old a b"),
            // The profile of an earlier version does not say which addresses were advertised.
            ("gone tunnel", "", "tunnel", "tunnel a b"),
            ("a gone tunnel", "", "a tunnel", "a b tunnel"),
        ] {
            let mut profile = Profile::new(Credentials::default(), String::new(), None);
            (profile.credentials.record.servers, profile.advertised) = (list(servers), list(advertised));
            let mut fixed = profile.clone();
            fixed.credentials.record.has_fixed_servers = true;
            fixed.learn(&list("a b"), &list(answering));
            assert_eq!(fixed.servers(), list(servers));
            profile.learn(&list("a b"), &list(answering));
            assert_eq!(profile.servers(), list(expected));
            profile.learn(&list("a b"), &list("b"));
            assert_eq!(profile.servers(), list(if servers.contains("tunnel") { "a b tunnel" } else { "a b" }));
        }
    }
}
