//! Consul's routes for keys, transactions and sessions, each of which makes one `Holdfast.KV*` call.

use crate::api::cost::SMALL_BODY_BYTES;
use crate::api::http::arguments::ReadOptions;
use crate::api::http::reply::{Refusal, refusal};
use crate::api::http::router::PlanResult;
use crate::wire::body::kv::{
    KvListRequest, KvOperation, KvSessionNodeRequest, KvSessionReadRequest, KvSessionRequest, KvTxnReadRequest,
    KvWriteRequest,
};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::entry::kv::KvVerb;
use crate::wire::methods::{self};
use crate::wire::msgpack::{Bytes, Msg, SparseMap};

use super::{ConsulRendering, ConsulRequest, bodies, paths};

/// Parameters that decide whether a write happens and what it stores.
const WRITE_PARAMETERS: [&str; 5] = ["cas", "acquire", "release", "recurse", "flags"];

impl ConsulRequest<'_> {
    /// Refuses a write with a parameter that would be ignored: one that is not its route's, is repeated, or is in the
    /// wrong letter case.
    fn check_write(&self) -> Result<(), Refusal> {
        let mut conditions = 0;
        for (name, _) in self.query.pairs() {
            let Some(meant) = WRITE_PARAMETERS.iter().find(|meant| meant.eq_ignore_ascii_case(name)) else { continue };
            conditions += usize::from(*meant != "flags");
            let why = match () {
                _ if !self.route.takes(meant) => "is not taken here",
                _ if *meant != name => "must be in lower case",
                _ if self.query.all(meant).count() > 1 => "is there twice",
                _ => continue,
            };
            return Err(refusal(400, &format!("{name} {why}: nothing was written")));
        }
        match conditions {
            0 | 1 => Ok(()),
            _ => Err(refusal(400, "Conflicting flags: only one of cas, acquire, release and recurse may be given")),
        }
    }

    pub(super) fn get_key(&self) -> PlanResult {
        let (key, keys_only, options) = (self.name(), self.query.has("keys"), self.read_options()?);
        let redirect = paths::alternative(key, &self.request.query);
        if keys_only || self.query.has("recurse") {
            let query = ReadOptions { prefix: key, ..options }.into();
            // Consul still takes the misspelling of its first versions.
            let separator = self.query.get("separator").or(self.query.get("seperator")).unwrap_or_default().to_owned();
            let arguments = KvListRequest { keys_only, separator, redirect, query };
            let names = ConsulRendering::Names { may_be_empty: key.is_empty() };
            return self.call(methods::KvList, &arguments, if keys_only { names } else { ConsulRendering::Entries });
        }
        let kind = if self.query.has("raw") { ConsulRendering::Raw } else { ConsulRendering::Entries };
        let key = named(key)?;
        self.sparse_call(methods::KvRead, kind, |map| {
            redirect.iter().for_each(|redirect| redirect.encode(map.field("Redirect")));
            options.add_to(map.text("Key", key));
        })
    }

    pub(super) fn put_key(&self) -> PlanResult {
        self.check_write()?;
        let cas = self.query.guard("cas", "Invalid cas")?;
        let (verb, session) = match (self.query.get("acquire"), self.query.get("release")) {
            (Some(session), _) => (KvVerb::Lock, session),
            (None, Some(session)) => (KvVerb::Unlock, session),
            (None, None) => (if cas.is_some() { KvVerb::Cas } else { KvVerb::Set }, ""),
        };
        let op = KvOperation {
            verb: verb.as_word().to_owned(),
            key: named(self.name())?.to_owned(),
            value: Bytes::default(),
            flags: self.query.guard("flags", "Invalid flags")?.unwrap_or(0),
            index: cas.unwrap_or(0),
            session: session.to_owned(),
        };
        self.check_size()?;
        let value = Bytes(self.body(|| self.apply(op.clone()))?.to_vec());
        self.apply(KvOperation { value, ..op })
    }

    pub(super) fn delete_key(&self) -> PlanResult {
        self.check_write()?;
        let cas = self.query.guard("cas", "Invalid cas")?;
        let (verb, key) = match cas {
            Some(_) => (KvVerb::DeleteCas, named(self.name())?),
            None if self.query.has("recurse") => (KvVerb::DeleteTree, self.name()),
            None => (KvVerb::Delete, named(self.name())?),
        };
        let (verb, key) = (verb.as_word().to_owned(), key.to_owned());
        self.apply(KvOperation { verb, key, index: cas.unwrap_or(0), ..KvOperation::default() })
    }

    fn apply(&self, op: KvOperation) -> PlanResult {
        let KvOperation { verb, key, value, flags, index, session } = op;
        let redirect = paths::alternative(&key, &self.request.query).filter(|_| self.request.method == "PUT");
        self.sparse_call(methods::KvApply, ConsulRendering::Applied, |map| {
            map.text("Location", redirect.map(|to| to.location).unwrap_or_default());
            let ops = map.text("Region", self.region()).text("AuthToken", self.token()).field("Ops");
            ops.array(1);
            SparseMap::write(ops, |op| {
                op.text("Verb", verb).text("Key", key).text("Value", value.0);
                op.unsigned("Flags", flags).unsigned("Index", index).text("Session", session);
            });
        })
    }

    pub(super) fn txn(&self) -> PlanResult {
        self.check_write()?;
        self.check_size()?;
        let call = |ops| self.call(methods::KvTxn, &KvWriteRequest { ops, write: self.write() }, ConsulRendering::Txn);
        let ops = bodies::operations(self.body(|| call(Vec::new()))?)?;
        let has_changes = ops.iter().filter_map(|op| KvVerb::from_word(&op.verb)).any(KvVerb::changes);
        // A large body is read only once its call has begun as a write.
        if has_changes || self.request.body.len() > SMALL_BODY_BYTES {
            return call(ops);
        }
        let query = QueryOptions { min_query_index: 0, ..self.read()? };
        self.call(methods::KvTxnRead, &KvTxnReadRequest { ops, query }, ConsulRendering::TxnRead)
    }

    /// Refuses a body that is too large, and has arrived without being announced.
    pub(super) fn check_size(&self) -> Result<(), Refusal> {
        let excess = self.route.size.excess(self.request.body.len(), &self.info.agent, 0);
        excess.map_or(Ok(()), |text| Err(refusal(413, &text)))
    }

    pub(super) fn create_session(&self) -> PlanResult {
        let arguments = bodies::session(&self.request.body, &self.info.agent, self.write())?;
        match arguments.checks.as_ref().is_some_and(|checks| checks.ids().next().is_some()) {
            true => self.call(methods::KvSessionCreateChecked, &arguments, ConsulRendering::SessionId),
            false => self.call(methods::KvSessionCreate, &arguments, ConsulRendering::SessionId),
        }
    }

    pub(super) fn renew_session(&self) -> PlanResult {
        let arguments = KvSessionRequest { id: self.name().to_owned(), write: self.write() };
        self.call(methods::KvSessionRenew, &arguments, ConsulRendering::Sessions)
    }

    pub(super) fn destroy_session(&self) -> PlanResult {
        let arguments = KvSessionRequest { id: self.name().to_owned(), write: self.write() };
        self.call(methods::KvSessionDestroy, &arguments, ConsulRendering::True)
    }

    pub(super) fn read_session(&self) -> PlanResult {
        let arguments = KvSessionReadRequest { id: self.name().to_owned(), query: self.read()? };
        self.call(methods::KvSessionRead, &arguments, ConsulRendering::Sessions)
    }

    pub(super) fn sessions_of_node(&self) -> PlanResult {
        let arguments = KvSessionNodeRequest { node: self.name().to_owned(), query: self.read()? };
        self.call(methods::KvSessionNode, &arguments, ConsulRendering::Sessions)
    }

    pub(super) fn list_sessions(&self) -> PlanResult {
        self.call(methods::KvSessionList, &GenericRequest { query: self.read()? }, ConsulRendering::Sessions)
    }
}

/// Returns a key that is not a prefix, and so must not be empty.
fn named(key: &str) -> Result<&str, Refusal> {
    if key.is_empty() { Err(refusal(400, "Missing key name")) } else { Ok(key) }
}
