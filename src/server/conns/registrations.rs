//! Reports the registrations that an agent refuses at its Consul port.
//!
//! Nomad and Vault register in the background, and only log a refusal and try again. Their own status stays healthy.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use serde_json::Value;

use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::http::is_probe;
use crate::base::health::Condition;
use crate::base::id::ConnId;
use crate::base::time::Instant;
use crate::wire::http::{HttpReply, HttpRequest};

/// Maximum number of requests that are followed at once, and of refused IDs that are remembered.
const FOLLOWED_MAX: usize = 64;
/// Maximum number of characters that are kept of an ID or a reason.
const TEXT_CHARS_MAX: usize = 256;
/// Refusals of one ID from which a program counts as retrying. A person who corrects a request needs fewer.
const REFUSALS_MIN: u32 = 5;
/// Time over which those refusals must be spread.
const RETRYING_MIN: Duration = Duration::from_secs(5);
/// Time after which a refusal is forgotten. Nomad retries at least every 30 seconds.
const FORGET_AFTER: Duration = Duration::from_secs(70);

const CHECK: &str = "check";

/// The kind and the ID of what a request registers.
type Subject = (&'static str, String);

/// The refusals of one ID since it was last accepted.
#[derive(Debug, Default)]
struct Refusals {
    count: u32,
    first: Instant,
    last: Instant,
    /// The statuses that have been logged.
    statuses: BTreeSet<u16>,
}

/// The registrations that await a response, and those that were refused lately.
#[derive(Debug, Default)]
pub(in crate::server) struct Registrations {
    pending: VecDeque<(ConnId, Subject)>,
    refused: BTreeMap<Subject, Refusals>,
}

impl Registrations {
    /// Follows a request, if it is a registration.
    pub(in crate::server) fn on_request(&mut self, conn: ConnId, request: &HttpRequest) {
        let kind = match request.path.strip_prefix("/v1/agent/") {
            Some("service/register") => "service",
            Some("check/register") => CHECK,
            _ => return,
        };
        if request.method != "PUT" || is_probe(request) {
            return;
        }
        // A request is handled a second time when its body has arrived.
        self.pending.retain(|(other, _)| *other != conn);
        if self.pending.len() == FOLLOWED_MAX {
            self.pending.pop_front();
        }
        self.pending.push_back((conn, (kind, id_in(&request.body).unwrap_or_default())));
    }

    /// Records a response. Returns a line for the log, if the response is an ID's first refusal with its status.
    #[inline]
    pub(in crate::server) fn on_response(&mut self, now: Instant, conn: ConnId, reply: &HttpReply) -> Option<String> {
        let (_, subject) = self.pending.remove(self.pending.iter().position(|(other, _)| *other == conn)?)?;
        match reply.status {
            400..=500 => return self.on_refusal(now, subject, reply),
            // The entry stays, so that alternating results cannot flood the log.
            200 if std::mem::take(&mut self.refused.get_mut(&subject)?.count) > 0 && subject.0 != CHECK => {
                // The checks of a refused service were refused too, and may now have arrived with the service.
                self.refused.iter_mut().filter(|((kind, _), _)| *kind == CHECK).for_each(|(_, it)| it.count = 0);
            }
            _ => {}
        }
        None
    }

    fn on_refusal(&mut self, now: Instant, subject: Subject, reply: &HttpReply) -> Option<String> {
        self.refused.retain(|_, refusals| now.since(refusals.last) < FORGET_AFTER);
        // The IDs for which there is no room share one entry.
        let has_room = self.refused.len() < FOLLOWED_MAX || self.refused.contains_key(&subject);
        let key = if has_room { subject.clone() } else { Subject::default() };
        let known = self.refused.entry(key).or_default();
        if known.count == 0 {
            known.first = now;
        }
        (known.count, known.last) = (known.count.saturating_add(1), now);
        known.statuses.insert(reply.status).then(|| {
            let ((kind, id), reason) = (&subject, shortened(&String::from_utf8_lossy(&reply.body)));
            format!("a program's registration was refused: {kind}={id:?} status={} reason={reason:?}", reply.status)
        })
    }

    /// Returns a condition while a program keeps sending a registration that is refused.
    pub(in crate::server) fn condition(&self, now: Instant) -> Option<Condition> {
        let is_retried = |it: &Refusals| it.count >= REFUSALS_MIN && it.last.since(it.first) >= RETRYING_MIN;
        self.refused.values().any(|it| is_retried(it) && now.since(it.last) < FORGET_AFTER).then(|| {
            let cause = "a program keeps sending a service or check that this agent refuses";
            let remedy = "see the log for the ID and the reason, which may be the definition, the token or the servers";
            Condition::degraded("registrations_refused", cause, remedy)
        })
    }
}

/// Returns the ID in the body of a registration, which defaults to the name.
fn id_in(body: &[u8]) -> Option<String> {
    let value: Value = serde_json::from_slice(Some(body).filter(|body| body.len() <= SMALL_BODY_BYTES)?).ok()?;
    let text = |name: &str| value.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?.1.as_str();
    ["ID", "CheckID", "Name"].into_iter().filter_map(text).find(|id| !id.is_empty()).map(shortened)
}

fn shortened(text: &str) -> String {
    text.trim().chars().take(TEXT_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::http::reply::text_reply;

    fn at(second: u64) -> Instant {
        Instant::ZERO + Duration::from_secs(second)
    }

    fn register(all: &mut Registrations, second: u64, id: &str, status: u16) -> Option<String> {
        let (path, body) = ("/v1/agent/service/register".into(), format!(r#"{{"id":"{id}","Name":"web"}}"#).into());
        all.on_request(ConnId(1), &HttpRequest { method: "PUT".into(), path, body, ..HttpRequest::default() });
        all.on_response(at(second), ConnId(1), &text_reply(status, "no mesh"))
    }

    #[test]
    fn a_retried_refusal_is_a_condition_until_it_is_accepted_or_given_up() {
        let mut all = Registrations::default();
        assert!(register(&mut all, 0, "a", 400).unwrap().ends_with(r#"service="a" status=400 reason="no mesh""#));
        for second in [1, 3, 6, 10] {
            assert_eq!(all.condition(at(second)), None);
            assert_eq!(register(&mut all, second, "a", 403).is_some(), second == 1);
            for _ in 0..second / 3 {
                all.on_refusal(at(second), (CHECK, "of a".to_owned()), &text_reply(400, "no such service"));
            }
            register(&mut all, second, "b", 200);
        }
        assert!(all.condition(at(79)).is_some());
        assert_eq!(all.condition(at(80)), None);
        register(&mut all, 11, "a", 200);
        assert_eq!(all.condition(at(11)), None);
    }

    #[test]
    fn many_ids_do_not_flood_the_log() {
        let mut all = Registrations::default();
        assert_eq!((0..1000).filter_map(|id| register(&mut all, 0, &id.to_string(), 400)).count(), FOLLOWED_MAX + 1);
        assert!(register(&mut all, 70, "", 400).unwrap().contains(r#"service="web""#));
    }
}
