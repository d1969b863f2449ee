//! The items that the two programs and the tests use. Nothing here is promised to other programs.
//!
//! Each item is named, under its path in the source. A glob or a whole module would hide dead code from the compiler.

#![allow(missing_docs)]

pub mod api {
    pub use crate::api::{
        Caller, Ctx, RaftStatus, ServerEntry, ServerInfo, finish, method, run_call, run_streaming, streaming_method,
    };
    pub mod acl {
        pub use crate::api::acl::jwt::Jwt;
        pub use crate::api::acl::jwt::config::JwtConfig;
        pub use crate::api::acl::jwt::keys::KeySource;
    }
    pub mod auth {
        pub mod identity {
            pub use crate::api::auth::identity::Signer;
        }
        pub mod secrets {
            pub use crate::api::auth::secrets::Entropy;
        }
    }
    pub mod http {
        pub use crate::api::http::{ACKNOWLEDGED_BELOW, Route, SEEN, SEQUENCE, SESSION, routes};
    }
    pub mod outcome {
        pub use crate::api::outcome::{Effect, Outcome, Resolved};
    }
    pub mod session {
        pub use crate::api::session::{DEFAULT_TTL, MAX_TTL, MIN_TTL};
    }
    pub mod var {
        pub mod encryption {
            pub use crate::api::var::encryption::{EncryptionKey, VariableCipher};
        }
    }
}

pub mod base {
    pub mod health {
        pub use crate::base::health::table::{CONDITIONS, Group};
    }
    pub mod id {
        pub use crate::base::id::{CallId, ConnId, Index, ReplicaId, StreamId, Term};
    }
    pub mod metric {
        pub use crate::base::metric::{ALL, Kind};
    }
    pub mod rng {
        pub use crate::base::rng::Rng;
    }
    pub mod secret {
        pub use crate::base::secret::scrub;
    }
    pub mod time {
        pub use crate::base::time::{Clock, Instant, WallTime, format_duration};
    }
}

pub mod cli {
    pub use crate::cli::{Exit, run};
    pub mod completion {
        pub use crate::cli::completion::{answer, holdfast};
    }
}

pub mod config {
    pub use crate::config::{Assignment, Config, Overrides};
    pub mod keys {
        pub use crate::config::keys::{Halves, KEYS, Key, Kind, OnReload, Unsupported, WhenUnset};
    }
}

pub mod conn {
    pub use crate::conn::{Answer, Conn, Event, Limits, Protocol, RpcCall, Security};
    pub mod report {
        pub use crate::conn::report::Cause;
    }
}

pub mod consensus {
    pub use crate::consensus::{
        Input, LEASE_FOR_EVER, Leadership, Limits, LogEntry, Membership, Notice, Output, Proposal, Recovered, Replica,
        Resolution,
    };
    pub mod engine {
        pub use crate::consensus::engine::Engine;
    }
    pub mod raft {
        pub use crate::consensus::raft::{Log, Output, Persist, RaftReplica};
    }
}

pub mod edge {
    pub mod consensus {
        pub use crate::edge::consensus::{ConsensusCommand, ConsensusParts, spawn};
    }
    pub mod daemon {
        pub use crate::edge::daemon::{
            BAD_CONFIGURATION, LEFT, LOST, NO_START, STOPPED, host_name, run, run_as_consul, run_with_agent,
            version_text,
        };
    }
    pub mod storage {
        pub mod data_dir {
            pub use crate::edge::storage::data_dir::DataDir;
        }
        pub mod log_store {
            pub use crate::edge::storage::log_store::RaftEngineLog;
        }
    }
    pub mod sys {
        pub mod clock {
            pub use crate::edge::sys::clock::SystemClock;
        }
        pub mod exit {
            pub use crate::edge::sys::exit::at_once;
        }
        pub mod signals {
            pub use crate::edge::sys::signals::Signals;
        }
    }
    pub mod workers {
        pub mod reload {
            pub use crate::edge::workers::reload::ConfigSource;
        }
    }
}

pub mod mux {
    pub mod limits {
        pub use crate::mux::limits::{Limits, Side};
    }
    pub mod session {
        pub use crate::mux::session::{Limits, MuxSession};
    }
}

pub mod server {
    pub use crate::server::Server;
    pub mod calls {
        pub mod run {
            pub use crate::server::calls::run::run_job;
        }
    }
    pub mod io {
        pub use crate::server::io::{Input, Listener, Output, RecursorFault, Settings};
    }
}

pub mod sim {
    pub use crate::sim::{Mutant, Options, Report, World};
    pub mod clients {
        pub mod variables {
            pub use crate::sim::clients::variables::VarRequest;
        }
    }
    pub mod context {
        pub use crate::sim::context::{Event, Nemesis};
    }
    pub mod history {
        pub use crate::sim::history::{Operation, Outcome, Reply, Request};
    }
    pub mod host {
        pub mod disk {
            pub use crate::sim::host::disk::{Disk, snapshot_bytes};
        }
    }
    pub mod nemesis {
        pub use crate::sim::nemesis::ClusterNemesis;
    }
    pub mod projects {
        pub use crate::sim::projects::{ProjectMutant, run};
    }
    pub mod options {
        pub use crate::sim::options::GRACE;
    }
    pub mod oracle {
        pub use crate::sim::oracle::Oracle;
    }
    pub mod scenarios {
        pub use crate::sim::scenarios::Scenario;
    }
    pub mod sites {
        pub use crate::sim::sites::Sites;
        pub use crate::sim::sites::callers::{Ended, Failure};
        pub use crate::sim::sites::credentials::{SiteKey, caller_rules, methods, site_token, streaming_methods};
        pub use crate::sim::sites::layout::{SECRET_START, SITE_NAMES, root_token};
    }
    pub mod uplinks {
        pub use crate::sim::uplinks::Uplink;
    }
}

pub mod state {
    pub use crate::state::{ApplyResult, State};
    pub mod acl {
        pub mod rules {
            pub use crate::state::acl::rules::{Acl, Rules, VarCapability};
        }
    }
    pub mod node {
        pub use crate::state::node::NodeStatus;
    }
    pub mod session {
        pub use crate::state::session::{MAX_ANSWER_BYTES, MAX_ANSWERS, MAX_SESSIONS};
    }
    pub mod snapshot {
        pub use crate::state::snapshot::{read, write};
        pub mod digests {
            pub use crate::state::snapshot::digests::differing_tables;
        }
        pub mod nomad_rows {
            pub use crate::state::snapshot::nomad_rows::write;
        }
    }
    pub mod var {
        pub use crate::state::var::VarOutcome;
    }
}

pub mod wire {
    pub mod archive {
        pub use crate::wire::archive::{Meta, pack, read};
    }
    pub mod entry {
        pub use crate::wire::entry::{Command, Entry, NEWEST_COMMAND};
        pub mod catalog {
            pub use crate::wire::entry::catalog::{
                CatalogCheck, CatalogInstance, CatalogRegistration, CatalogRemoval, CatalogStep,
            };
        }
        pub mod check {
            pub use crate::wire::entry::check::{CheckList, NodeReport};
        }
        pub mod consul_acl {
            pub use crate::wire::entry::consul_acl::{
                ConsulAclChanges, ConsulLink, ConsulNodeIdentity, ConsulPolicy, ConsulRole, ConsulServiceIdentity,
                ConsulTemplate, ConsulToken,
            };
        }
        pub mod consul_auth {
            pub use crate::wire::entry::consul_auth::{ConsulAuthMethod, ConsulBindingRule, JwtKey};
        }
        pub mod enrolment {
            pub use crate::wire::entry::enrolment::{
                Departures, EnrolledRole, Enrolment, Grant, JoinTerms, JoinTokenRecord, NewAuthority, Renewal,
            };
        }
        pub mod extended {
            pub use crate::wire::entry::extended::Extended;
        }
        pub mod guarded {
            pub use crate::wire::entry::guarded::Guarded;
        }
        pub mod history {
            pub use crate::wire::entry::history::{KvVersioned, Versioned};
        }
        pub mod key {
            pub use crate::wire::entry::key::{RecoveryRecord, RootKey};
        }
        pub mod kv {
            pub use crate::wire::entry::kv::{KvOp, KvSessionChecks, KvSessionSpec, KvVerb, ReencryptedKey};
        }
        pub mod liveness {
            pub use crate::wire::entry::liveness::{Contact, LivenessUpdate};
        }
        pub mod object {
            pub use crate::wire::entry::object::ObjectWrite;
        }
        pub mod prepared {
            pub use crate::wire::entry::prepared::PreparedQuery;
        }
        pub mod restore {
            pub use crate::wire::entry::restore::{RestoreBegin, RestoreChunk, RestoreEnd, Scope};
        }
        pub mod secret {
            pub use crate::wire::entry::secret::{SecretCopy, WithSecrets};
        }
        pub mod server {
            pub use crate::wire::entry::server::ServerRecord;
        }
        pub mod service {
            pub use crate::wire::entry::service::{InstanceDetails, InstanceName, InstanceSpec, ServicesUpdate};
        }
        pub mod session {
            pub use crate::wire::entry::session::{SessionOpen, SessionStamp};
        }
        pub mod site {
            pub use crate::wire::entry::site::{LinkStage, SiteIdentity, SiteLink, SitesChange};
        }
        pub mod var {
            pub use crate::wire::entry::var::{EncryptedItems, LockName, ReencryptedVar, VarApply, VarOp, VarOpKind};
        }
    }
    pub mod first_byte {
        pub use crate::wire::first_byte::FirstByte;
    }
    pub mod http {
        pub use crate::wire::http::{ChunkError, ChunkedBody, HttpReply, HttpRequest, head_end, parse_request_head};
    }
    pub mod json {
        pub use crate::wire::json::{push_base64, to_json};
    }
    pub mod msgpack {
        pub use crate::wire::msgpack::msg::SharedBytes;
        pub use crate::wire::msgpack::scan::{Scan, Scanner};
    }
    pub mod proxy {
        pub use crate::wire::proxy::{HEADER_BYTES_MAX, ProxyReader, SIGNATURE};
    }
    pub mod raft {
        pub use crate::wire::raft::{Frames, HELLO_BYTES_MAX, Hello, RaftEntry, RaftFrame, RaftMessage, encode};
    }
    pub mod rpc {
        pub use crate::wire::rpc::{
            ReplyHead, RequestHead, decode_reply_head, decode_request_head, encode_reply_head, encode_request_head,
        };
    }
    pub mod streaming {
        pub use crate::wire::streaming::{
            EventData, EventStreamWrapper, StreamErrWrapper, StreamError, StreamingAck, StreamingHeader,
        };
    }
    pub mod yamux {
        pub use crate::wire::yamux::{ACK, FIN, FrameType, GoAway, HEADER_BYTES, Header, RST, SYN};
    }
}
