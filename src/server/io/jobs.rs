//! The work that the server gives to the handler pool, and its results.

use std::sync::Arc;

use crate::api::http::RenderOptions;
use crate::api::operator::archive_stream::ArchiveStream;
use crate::api::outcome::{Outcome, ReplyResult, StreamOutcome};
use crate::api::{Caller, Ctx, Method, StreamingMethod};
use crate::base::id::CallId;
use crate::state::State;
use crate::wire::http::HttpReply;

use super::super::tasks::reencrypt::ReencryptedBatch;
use super::super::tasks::restore::Unpacked;
use super::work::{AppliedWrite, LargeRequest, ParsedRequest};

/// A unit of work for a handler.
#[derive(Clone, Debug)]
pub struct Job {
    /// Identifies the job in `Input::Ran`.
    pub id: CallId,
    /// The work to do.
    pub work: Work,
    /// The client that sent the request.
    pub caller: Arc<Caller>,
    /// The server context that the handler may read.
    pub ctx: Arc<Ctx>,
}

/// The kinds of jobs.
#[derive(Clone, Debug)]
pub enum Work {
    /// A call.
    Call {
        /// The method to run.
        method: &'static Method,
        /// The request's body.
        body: Arc<[u8]>,
        /// Offset of the body in its stream.
        base: u64,
        /// Whether this is the last run of a blocking query, which must then reply.
        last_run: bool,
    },
    /// The argument of a streaming call.
    Streaming {
        /// The streaming method to run.
        method: &'static StreamingMethod,
        /// The argument.
        body: Arc<[u8]>,
        /// Offset of the argument in its stream.
        base: u64,
    },
    /// Filters a list that the node agent has made.
    Filter {
        /// The list, as a JSON object.
        json: Arc<[u8]>,
        /// The expression.
        filter: Arc<str>,
    },
    /// Parses a large request, so that it can be routed.
    Parse(LargeRequest),
    /// Builds the large reply to a write that has been applied.
    Finish(Arc<AppliedWrite>),
    /// Renders the large reply of a call as an HTTP response, and compresses it.
    Show {
        /// The view that renders the reply.
        view: RenderOptions,
        /// The call's answer.
        result: ReplyResult,
    },
    /// Re-encrypts a batch of variables that are not under the newest key.
    Reseal {
        /// Maximum number of variables to examine.
        most: usize,
    },
    /// Takes a digest of each table of a state.
    Digest {
        /// Index of the last entry applied to the state.
        index: u64,
        /// The state to digest.
        state: Arc<State>,
    },
    /// Compresses the next piece of a download.
    Compress(ArchiveStream),
    /// Decompresses and validates a snapshot archive.
    Restore {
        /// The archive.
        archive: Arc<Vec<u8>>,
        /// The secrets that may open the archive: the caller's token or recovery key, and the configured token.
        tokens: [crate::base::secret::Token; 2],
    },
}

/// The result of a job.
#[derive(Clone, Debug, PartialEq)]
pub enum JobOutcome {
    /// Result of [`Work::Show`], and of [`Work::Parse`] for a malformed HTTP request.
    Shown(HttpReply),
    /// Result of [`Work::Parse`].
    Parsed(Box<ParsedRequest>),
    /// Result of a call, or of the second half of a write.
    Call(Outcome),
    /// Result of a streaming call.
    Streaming(StreamOutcome),
    /// Result of [`Work::Reseal`].
    Resealed(ReencryptedBatch),
    /// Result of [`Work::Digest`].
    Digested {
        /// Index of the last entry applied to the digested state.
        index: u64,
        /// The tables' digests.
        digest: Vec<u8>,
    },
    /// Result of [`Work::Compress`]; `None` after the last piece.
    Compressed(Option<Arc<[u8]>>),
    /// Result of [`Work::Restore`], or the error message for the caller.
    Unpacked(Result<Arc<Unpacked>, String>),
    /// The handler panicked: a fault of ours. The text is for the log; the caller sees `internal error`.
    Panicked(String),
    /// The queue of the handler pool is full: nothing was run.
    Overloaded,
}
