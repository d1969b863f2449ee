//! Compares the enrolment that a machine has with the cluster's record of it. Changes nothing on the machine.

use std::time::Duration;

use crate::cli::Failure;
use crate::cli::enrolment::{explained, wait_within};
use crate::edge::enrolment::call::EnrolmentClient;
use crate::edge::enrolment::store::Credentials;
use crate::edge::node::identity;
use crate::server::io::{RenewalError, RenewalErrorKind as Kind};
use crate::wire::certificate::{inspect, server_hosts};
use crate::wire::enrolment::{IssuedCertificate, RenewRequest};
use crate::wire::pem;

use super::Join;

const JOIN_ANEW: &str = "run \"holdfast join --reset\" with a new token from \"holdfast join-token\"";
const NO_MEMBER: &str = "this server has data, but is no member of the cluster: it was removed, or the cluster was \
                         rebuilt. Add --reset to set the data aside and join again";
/// Time that the leader gets to add a server that has just started.
const ADMISSION_WAIT: Duration = Duration::from_secs(5);

/// An enrolment as the cluster has renewed it, and the cluster's reply.
type Renewal = Result<(Credentials, IssuedCertificate), RenewalError>;

impl Join<'_> {
    /// Returns the enrolment as it should be stored, or `None` for an agent that needs a new one and has a token.
    ///
    /// # Errors
    /// No leader answers, or the machine is not part of the token's cluster and cannot become so without `--reset`.
    pub(super) fn compare(&mut self, stored: &Credentials) -> Result<Option<Credentials>, Failure> {
        let (machine, has_token) = (&self.machine, self.token.is_some());
        if !machine.is_server
            && machine.as_user(|| identity::of_this_machine(&machine.data_dir))?.0 != stored.record.node_id
        {
            let is_copy = "this machine is a copy of an enrolled one; give it a join token and another --name, or \
                           revoke the original first";
            return if has_token { Ok(None) } else { Err(Failure::Usage(is_copy.to_owned())) };
        }
        let mut expected = stored.clone();
        expected.record.servers = machine.servers_after_move(&stored.record.servers, &self.plan, &self.args.peer);
        // Another token may be that of a rebuilt cluster, beside which the old servers must not start.
        let has_own_token = self.token.as_ref().is_none_or(|token| token.id() == stored.record.join_token);
        let is_stopped = machine.is_server && has_own_token && !machine.is_running();
        let may_be_needed = self.may_be_needed(&expected, is_stopped);
        let renewal = self.retry(|| match self.renew(&expected) {
            Ok((held, issued)) if issued.is_from_leader => Ok((held, issued)),
            // The other servers may be waiting for this one. Their list of servers may be out of date.
            Ok((_, issued)) if may_be_needed || is_stopped || self.args.machine.reset => Ok((expected.clone(), issued)),
            Ok(_) => Err("the cluster has no leader".to_owned().into()),
            Err(error) if may_be_needed && error.kind <= Kind::Failed => Ok((expected.clone(), Default::default())),
            Err(error) => Err(error),
        });
        let (mut held, issued) = match renewal {
            Err(error) if error.kind == Kind::NotEnrolled && !machine.is_server && has_token => return Ok(None),
            Err(error)
                if matches!(error.kind, Kind::Unreachable | Kind::Failed) && machine.is_server && !has_own_token =>
            {
                let remedy = "to start this server with the data that it has, leave the token out";
                return Err(explained(
                    &RenewalError { text: format!("{} ({remedy})", error.text), ..error },
                    JOIN_ANEW,
                ));
            }
            result => result.map_err(|error| explained(&error, JOIN_ANEW))?,
        };
        if !(has_own_token || issued.has_made_token || self.trusts_token(&held) || self.trusts_token(stored)) {
            return Err(self.foreign_token(&issued));
        }
        if issued.is_from_leader && machine.is_server && machine.has_cluster() && !self.args.machine.reset {
            self.check_membership(&held, &issued)?;
        }
        held.record.servers = machine.servers_after_move(&held.record.servers, &self.plan, &[]);
        self.plan.datacenter = self.datacenter(&held, &issued, self.args.machine.reset);
        self.is_token_ephemeral = issued.is_token_ephemeral;
        Ok(Some(held))
    }

    /// Whether this is a server without which there may be no leader to ask, so that it must be started first.
    fn may_be_needed(&self, expected: &Credentials, is_stopped: bool) -> bool {
        let Join { machine, plan, args, .. } = self;
        let is_alone = expected.record.servers == plan.advertised[..1];
        let has_data = machine.is_server && machine.has_cluster() && !args.machine.reset;
        has_data
            && (machine.is_moved(plan) || !args.peer.is_empty() || (is_stopped && (machine.has_unit() || is_alone)))
    }

    /// Renews an enrolment at its own servers and, unless their leader lists the join token, at those of the token, which
    /// may be a rebuilt cluster's. Returns the result with the most authority.
    fn renew(&self, expected: &Credentials) -> Renewal {
        let own = self.renew_at(expected, &expected.record.servers, expected.record.has_fixed_servers);
        let Some(token) = &self.token else { return own };
        let authority = |renewal: &Renewal| match renewal {
            Ok((_, issued)) if issued.is_from_leader => (3 + u8::from(issued.lists_token), None),
            Err(error) if error.kind == Kind::NotEnrolled => (2, None),
            Ok(_) => (1, None),
            Err(error) => (0, Some(error.kind)),
        };
        let is_settled = own.as_ref().is_ok_and(|(_, issued)| issued.is_from_leader && issued.lists_token);
        let is_same = token.servers.iter().all(|address| expected.record.servers.contains(address));
        if !token.has_fixed_servers && (is_settled || is_same) {
            return own;
        }
        let other = self.renew_at(expected, &token.servers, token.has_fixed_servers);
        let (of_own, of_token) = (authority(&own), authority(&other));
        if of_token > of_own || (of_token == of_own && token.has_fixed_servers) { other } else { own }
    }

    fn renew_at(&self, expected: &Credentials, servers: &[String], are_fixed: bool) -> Renewal {
        let mut held = expected.clone();
        (held.record.servers, held.record.has_fixed_servers) = (servers.to_vec(), are_fixed);
        // A server that is cut off would answer for itself.
        let mut servers = servers.to_vec();
        servers.sort_by_key(|address| (*address == self.plan.advertised[0], !self.args.peer.contains(address)));
        let (join_token, founder) = self.token.as_ref().map(|it| (it.id(), it.founder.clone())).unwrap_or_default();
        let hosts = server_hosts(self.plan.advertised.each_ref(), &self.plan.name);
        let request = RenewRequest { join_token, founder, hosts, ..RenewRequest::default() };
        let issued = EnrolmentClient::trusting(&held, &servers)?.within(self.timeout).fetch(&mut held, request)?;
        Ok((held, issued))
    }

    /// Whether there is no join token, or it names a CA that the enrolment trusts.
    fn trusts_token(&self, held: &Credentials) -> bool {
        let trusted = pem::authorities(held.authorities.as_bytes()).unwrap_or_default();
        let mut keys = trusted.iter().filter_map(|one| inspect(one)).map(|(key, _)| key);
        self.token.as_ref().is_none_or(|token| keys.any(|key| key == token.authority))
    }

    /// Returns the failure for a join token that the cluster, which has sent this reply, does not recognize.
    fn foreign_token(&self, issued: &IssuedCertificate) -> Failure {
        // Only the leader is sure to know the founder that a token names.
        let text = match &self.token {
            Some(token) if issued.is_from_leader && !token.founder.is_empty() => {
                "is enrolled in another cluster than the token's"
            }
            _ => "does not know the token's CA, which is another cluster's or has been replaced",
        };
        let effect = if self.machine.is_server { ", which sets its data aside" } else { "" };
        Failure::Other(format!(
            "this machine {text}; leave the token out to keep it where it is, or add --reset to move it to another \
             cluster{effect}"
        ))
    }

    /// Checks that the cluster counts this server, which has data, among its members.
    fn check_membership(&self, held: &Credentials, issued: &IssuedCertificate) -> Result<(), Failure> {
        let Some(id) = self.machine.server_id()? else { return Ok(()) };
        // A server that has just started may not know the members yet.
        let is_member = |issued: &IssuedCertificate| issued.member_ids.is_empty() || issued.member_ids.contains(&id);
        let is_added = || self.renew(held).ok().filter(|(_, issued)| issued.is_from_leader && is_member(issued));
        if is_member(issued) || (self.machine.is_running() && wait_within(ADMISSION_WAIT, is_added).is_some()) {
            return Ok(());
        }
        Err(Failure::Other(NO_MEMBER.to_owned()))
    }
}
