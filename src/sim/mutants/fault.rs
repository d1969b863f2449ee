//! Mutants: bugs injected into the simulated I/O layer, never into the product. Each represents a bug that the real
//! I/O layer could have, and proves that the checkers can fail (R7.2).

/// A mutant: a bug injected into the simulated I/O layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mutant {
    /// The replica is told that a write is on disk before it was synced.
    AckBeforeSync,
    /// Some syncs do nothing but report success.
    SkipSync,
    /// An applied entry wakes no blocked query, although its writer gets a reply.
    DropWakeUp,
    /// The changed object's key is missing from an entry's touched keys.
    LoseTouchedKey,
    /// Proposals are submitted twice.
    ProposeTwice,
    /// Handler jobs read a state that is several entries old.
    OldState,
    /// Notices are delivered before the new state is published.
    NotifyBeforePublish,
    /// The event loop's monotonic clock jumps with the wall clock.
    SkewedTimers,
    /// Recovery takes the last record without looking at its checksum.
    ForgetTornTail,
    /// The events of an entry are delivered twice.
    DuplicateEvent,
    /// The events of an entry are lost.
    DropEvent,
    /// The outcomes of two jobs are exchanged.
    SwapOutcomes,
    /// The outcome of a job is lost.
    LoseOutcome,
    /// The resolution of a proposal is lost.
    LoseResolution,
    /// A short write is treated as complete.
    ForgetShortWrite,
    /// Bytes for one connection are written to another.
    WrongSocket,
    /// The server's timers fire a minute late.
    LateTimeouts,
    /// The server's expired timers are not handled.
    IgnoreTimeouts,
    /// A socket that the server closed stays open.
    LeakSocket,
    /// The log is compacted up to its end, beyond what was asked.
    CompactTooFar,
    /// Term, vote and commit index are not written.
    ForgetHardState,
    /// A failed sync is taken for a success.
    IgnoreDiskError,
    /// After a failed sync, the next process trusts the page cache.
    TrustMemory,
    /// The end of a connection is not reported.
    LoseEof,
    /// A write to a variable wakes its own readers, and nobody who waits for a prefix.
    LosePrefixTouch,
    /// A write to a variable wakes nobody.
    LoseVariableTouch,
    /// A lock is released whatever lock ID the request gives.
    ReleaseAnybodysLock,
    /// A write under an expired lock counts as one under the current lock.
    AcceptStaleLock,
    /// The fence of a write is ignored.
    ForgetFence,
    /// Deleting a variable also deletes its fence.
    LoseFenceOnDelete,
    /// An expired lock is granted again without waiting for its delay.
    AcquireInDelay,
    /// Only the first write of a transaction is applied.
    HalfTransaction,
    /// The last waiter for a lock gets it first.
    QueueOutOfOrder,
    /// A lock expires at its original deadline despite renewals.
    ForgetRenewal,
    /// A new leader gives locks no grace period.
    ForgetGrace,
    /// Expired locks are never released.
    ForgetExpiry,
    /// The server is told of more free disk space than there is.
    OverstateFreeSpace,
    /// Compaction of the log frees no disk space.
    KeepCompactedFiles,
    /// A server votes for a second candidate of the same term.
    VoteTwice,
    /// An append response is attributed to the wrong follower.
    SwapSender,
    /// Entries count as committed once they are on the leader's own disk.
    CommitEarly,
    /// A follower is told that it leads.
    ServeAsFollower,
    /// A lease does not end.
    EndlessLease,
    /// The monotonic clock stops while the process is paused, so that a lease outlives the pause.
    ClockStopsInPause,
    /// A server bootstraps a cluster of its own.
    FoundAlone,
    /// A leader's snapshot is installed with damaged contents.
    SnapshotWithoutTail,
    /// A leader's snapshot is reported as installed but is not written.
    ForgetInstall,
    /// One bit of the state in memory is flipped.
    FlipState,
    /// Entries are reported as durable but are not written.
    AckUnwritten,
    /// Term and vote are written with their initial values.
    ForgetTerm,
    /// A write of unknown outcome is reported as refused.
    UnknownAsRefused,
    /// The cluster file is reported as durable but is not written.
    ForgetCluster,
    /// A leader takes its heartbeats for answered as soon as they are sent.
    LeadAlone,
    /// An entry is corrupted on its way from the leader to a follower.
    AlterEntry,
    /// A forwarded write whose connection is lost counts as never sent.
    RetrySentWrite,
    /// A membership change takes effect as soon as it is in a log.
    ChangeAtOnce,
    /// A server that has just restarted votes at once, whatever it promised before.
    VoteAtOnce,
    /// A server ignores what others know it to have stored, and so votes after a loss of entries.
    IgnoreLoss,
    /// A restore ends with the command that drops live locks and keeps the snapshot's indexes.
    PlainRestore,
    /// A restore brings back the snapshot's tokens, although the operator has not asked for all.
    RestoreRevoked,
    /// A leader ignores that its wall clock has been set.
    KeepCalendar,
    /// A leader whose lease is over answers parked queries at their deadlines all the same.
    StaleAtDeadline,
    /// A server's replies always claim that it has just heard from the leader.
    SayJustHeard,
    /// A client retries an unanswered write with a new sequence number.
    NewSequence,
    /// Session IDs and sequence numbers are kept in the leader's memory only, not in the log.
    LeaderMemory,
    /// A server expires sessions by its own wall clock when it applies an entry.
    LocalExpiry,
    /// Leaders expire sessions by their own wall clocks.
    CalendarExpiry,
    /// Stored answers are dropped that nobody has acknowledged.
    DropReplies,
    /// A server that forwards a write again changes its sequence number.
    Restamp,
    /// Session keys are not checked.
    AnyKey,
    /// Health conditions are not reported.
    HideConditions,
    /// A relay resumes an event stream on another server a few entries too late.
    SkipEntries,
    /// A relay makes servers block queries for longer than requested.
    LongerWait,
    /// A relay has forwarded half of an event when its server dies, and the next server sends that event from its
    /// start.
    TearMessage,
    /// A request sent while the relay switches servers reaches neither.
    LoseWhileMoving,
    /// The database accepts entries from any server that believes it is the leader.
    FenceInMemory,
    /// The lease is checked under a lock that does not block a takeover.
    ShareKeyOnly,
    /// Lease times come from the requesting server's wall clock.
    OwnClock,
    /// Epochs start over after the lease row is deleted.
    ReuseEpoch,
    /// A lease is taken from its holder before it is over.
    EarlyTakeover,
    /// Entries count as written whatever the database replies.
    TakeForSuccess,
    /// The index continues from the end of the log after the database has lost entries.
    ReuseIndexes,
    /// Only the leader sets aside the file of a removed key.
    KeepRemovedKey,
    /// The files of all keys but one are deleted when a key is removed.
    DeleteOtherKeys,
    /// The job that re-encrypts a batch is lost.
    LoseReencryption,
    /// A write to a Consul key is acknowledged but not made.
    KvLoseWrite,
    /// A write to a Consul key makes no version.
    KvLoseVersion,
    /// A Consul key is given to a session although another holds it.
    KvStealLock,
    /// A Consul session ends after its TTL instead of twice that.
    KvSingleTtl,
    /// A drain only makes its node ineligible, so its instances stay listed.
    ServiceIgnoreDrain,
    /// Probes of a dead program pass.
    ServiceBlindProbes,
    /// Some probes of a running program fail.
    ServiceFlakyProbes,
    /// A leader gives the agents too little time to reach it.
    ServiceNoFailoverTtl,
    /// A leader unlists a dead machine only once its heartbeat TTL has expired.
    ServiceLateUnlisting,
    /// An agent's file of registrations is not written, so a restart loses them.
    ServiceLoseRegistrations,
    /// The last renewal of a dead program's TTL is delivered again and again.
    ServiceRepeatRenewal,
    /// Some DNS answers lack a record.
    DnsLoseRecord,
    /// Some DNS answers are replaced by a much earlier one.
    DnsOldAnswer,
    /// Most DNS answers are replaced by the previous one, as by a cache that ignores their TTL.
    DnsCachedAnswer,
    /// A node without an agent is purged in place of a silent agent's node.
    ServicePurgeAgentless,
    /// A new session loses the checks that it names.
    ServiceDropSessionChecks,
    /// A change of a node wakes no watcher of its name.
    ServiceLoseNameTouch,
    /// A consistent query for a Consul key counts as needing no leader, so it stays silent in a partition.
    KvSilentGuard,
    /// A process holds a call for four times the hold timeout.
    LongHold,
    /// A process forwards all calls on one connection, where they queue for the streams that blocking queries hold.
    QueueBehindWaits,
    /// While any fault lasts, a process sends its clients no events, and keeps their streams open.
    WithholdEvents,
    /// A stopping process hands back no call, and ends after the drain timeout.
    WaitOutDrain,
    /// The other servers do not recognize the waiters in a leader's list, so the next leader knows no order.
    ForgetLockOrder,
    /// A write for another site loses its region, and is made at home.
    SiteLoseRegion,
    /// A write is proposed a second time.
    SiteWriteTwice,
    /// A request has its token in a second field, which nobody removes.
    SiteLeakToken,
    /// A new grant is acknowledged but not stored.
    SiteKeepGrant,
    /// An unlinking is acknowledged but not made.
    SiteKeepLink,
    /// A revocation of a token is acknowledged but not made.
    SiteKeepToken,
    /// A lookup that fails gets the last answer instead.
    SiteOldAnswer,
    /// A lookup that fails gets an empty answer instead.
    SiteEmptyAnswer,
    /// Errors are late while a path is cut.
    SiteLateError,
}

impl Mutant {
    /// The mutants of a single server.
    pub const ALL: [Mutant; 36] = [
        Mutant::AckBeforeSync,
        Mutant::SkipSync,
        Mutant::DropWakeUp,
        Mutant::LoseTouchedKey,
        Mutant::ProposeTwice,
        Mutant::OldState,
        Mutant::NotifyBeforePublish,
        Mutant::SkewedTimers,
        Mutant::ForgetTornTail,
        Mutant::DuplicateEvent,
        Mutant::DropEvent,
        Mutant::SwapOutcomes,
        Mutant::LoseOutcome,
        Mutant::LoseResolution,
        Mutant::ForgetShortWrite,
        Mutant::WrongSocket,
        Mutant::LateTimeouts,
        Mutant::IgnoreTimeouts,
        Mutant::LeakSocket,
        Mutant::CompactTooFar,
        Mutant::ForgetHardState,
        Mutant::IgnoreDiskError,
        Mutant::TrustMemory,
        Mutant::LoseEof,
        Mutant::LosePrefixTouch,
        Mutant::LoseVariableTouch,
        Mutant::ReleaseAnybodysLock,
        Mutant::AcceptStaleLock,
        Mutant::ForgetFence,
        Mutant::LoseFenceOnDelete,
        Mutant::AcquireInDelay,
        Mutant::HalfTransaction,
        Mutant::QueueOutOfOrder,
        Mutant::ForgetRenewal,
        Mutant::ForgetGrace,
        Mutant::ForgetExpiry,
    ];

    /// The mutants of a cluster.
    pub const OF_CLUSTER: [Mutant; 28] = [
        Mutant::VoteTwice,
        Mutant::SwapSender,
        Mutant::CommitEarly,
        Mutant::ServeAsFollower,
        Mutant::EndlessLease,
        Mutant::ClockStopsInPause,
        Mutant::FoundAlone,
        Mutant::SnapshotWithoutTail,
        Mutant::ForgetInstall,
        Mutant::FlipState,
        Mutant::AckUnwritten,
        Mutant::ForgetTerm,
        Mutant::UnknownAsRefused,
        Mutant::ForgetCluster,
        Mutant::LeadAlone,
        Mutant::AlterEntry,
        Mutant::RetrySentWrite,
        Mutant::ChangeAtOnce,
        Mutant::VoteAtOnce,
        Mutant::StaleAtDeadline,
        Mutant::SayJustHeard,
        Mutant::NewSequence,
        Mutant::LeaderMemory,
        Mutant::LocalExpiry,
        Mutant::CalendarExpiry,
        Mutant::DropReplies,
        Mutant::Restamp,
        Mutant::AnyKey,
    ];

    /// The mutants of a disk of limited size.
    pub const OF_SMALL_DISK: [Mutant; 2] = [Mutant::OverstateFreeSpace, Mutant::KeepCompactedFiles];

    /// The mutants of a relay.
    pub const OF_RELAY: [Mutant; 4] =
        [Mutant::SkipEntries, Mutant::LongerWait, Mutant::TearMessage, Mutant::LoseWhileMoving];

    /// The mutants of the database lease engine.
    pub const OF_DATABASE: [Mutant; 6] = [
        Mutant::FenceInMemory,
        Mutant::ShareKeyOnly,
        Mutant::OwnClock,
        Mutant::ReuseEpoch,
        Mutant::EarlyTakeover,
        Mutant::TakeForSuccess,
    ];

    /// The mutants of the boundary between sites.
    pub const OF_SITES: [Mutant; 9] = [
        Mutant::SiteLoseRegion,
        Mutant::SiteWriteTwice,
        Mutant::SiteLeakToken,
        Mutant::SiteKeepGrant,
        Mutant::SiteKeepLink,
        Mutant::SiteKeepToken,
        Mutant::SiteOldAnswer,
        Mutant::SiteEmptyAnswer,
        Mutant::SiteLateError,
    ];

    /// Returns whether the mutant needs several servers.
    pub(crate) fn is_of_cluster(self) -> bool {
        [&Mutant::OF_CLUSTER[..], &Mutant::OF_RELAY, &Mutant::OF_DATABASE].iter().any(|all| all.contains(&self))
    }
}
