//! The table of all health conditions, from which holdfast-health(7) is generated.

/// The conditions of one usual severity, each with its name and its description for users, in Markdown.
pub type Group = (&'static str, &'static [(&'static str, &'static str)]);

macro_rules! conditions {
    ($($severity:literal { $($(#[doc = $doc:literal])+ $name:ident,)* })*) => {
        &[$(($severity, &[$((stringify!($name), concat!($($doc),+))),*])),*]
    };
}

/// Every condition that a process can report.
pub static CONDITIONS: &[Group] = conditions! {
    "Unavailable" {
        /// The process is less than 5 seconds old, and cannot serve yet.
        starting,
        /// The process was told to stop.
        shutting_down,
        /// The cluster waits for the servers that the cause names. If no server has its data, rebuild the cluster
        /// (holdfast-backup(7)).
        not_bootstrapped,
        /// No leader is known. Start a majority of the voters, and check their connections.
        no_leader,
        /// This server has no connection to the leader.
        leader_unreachable,
        /// This server leads, but has not caught up or cannot confirm its leadership.
        leader_not_ready,
        /// The leader reports `writes_stalled`, `missing_keys` or `leader_not_ready`.
        leader_unavailable,
        /// Another server refuses this one, for example for lack of the cluster's secret.
        refused,
        /// The server is joining, and lacks the leader's snapshot or log.
        not_member,
        /// The server was removed from the cluster. Run `holdfast join --reset` if it is enrolled, and restart it under
        /// `holdfastd agent`. Otherwise start it with an empty data directory.
        removed,
        /// The log lacks entries that the server had acknowledged. It does not vote until a leader has sent them.
        lost_entries,
        /// A relay reaches only servers of another cluster. If those replace its own, list only them in
        /// `relay.servers`, and reload.
        wrong_cluster,
        /// The data directory, its log or its key ring was moved or deleted. Move it back. On the only voter, save a
        /// snapshot and the recovery key before you stop the process.
        data_dir_gone,
        /// The server's state differs from the others'. Keep a copy of its data directory, and start it with an empty
        /// one.
        diverged,
        /// No write was committed for 5 seconds. Look for a hanging disk or database.
        writes_stalled,
        /// A write to the log has outlasted `cluster.stalled_sync`.
        disk_stalled,
        /// A relay reaches none of its servers.
        no_servers,
        /// A relay's `region` differs from that of its servers. Correct it, and restart.
        wrong_region,
    }
    "Degraded" {
        /// Within the last minute, a relay answered a lookup with a result that may be old.
        stale_lookups,
        /// Within the last 30 seconds, a DNS question got an old answer or SERVFAIL.
        dns_stale,
        /// Within the last 30 seconds, DNS was asked for a service that its token may not read.
        dns_denied,
        /// After a reload, the token in `dns.token_file` is invalid or reads nothing. DNS keeps the previous one until
        /// a restart.
        dns_token_refused,
        /// A name server in `dns.recursors` fails, and the log names it. This is a notice while another one works.
        dns_recursors_failing,
        /// An agent cannot write to its state directory, so programs cannot register services.
        registrations_unsaved,
        /// A relay has no client session, so it cannot repeat a write safely. Repeat `holdfast join` with a valid
        /// token, or correct `relay.token_file`.
        no_session,
        /// The disk has less free space than the server's reserve, or too little for the leader's snapshot.
        disk_space,
        /// The disk has fewer than 64 free inodes, which counts as a lack of space.
        disk_inodes,
        /// Clients hold nine tenths of the allowed connections. Raise the limit that the cause names, or find the
        /// client with `holdfast operator connections`.
        many_connections,
        /// For lack of disk space, the leader refuses writes that may enlarge the state.
        writes_refused,
        /// For lack of disk space, the leader refuses even renewals and heartbeats. No lock expires meanwhile.
        renewals_refused,
        /// A relay cannot open the connection over which servers call a node. Heartbeats are not affected.
        nodes_unreachable,
        /// An agent has not registered its node, or its heartbeats fail. The servers may be Nomad's, or refuse its
        /// certificate or introduction token.
        node_not_registered,
        /// Two machines have the same node ID, and the later one publishes nothing. Join it anew, or empty its
        /// `node.state_dir` and restart it.
        node_cloned,
        /// After a reload, the servers refuse the token in `node.token_file`. Correct it before a restart, which
        /// forgets the previous one.
        node_token_refused,
        /// After a reload, the servers refuse the token in `relay.token_file`. Proceed as for `node_token_refused`.
        relay_token_refused,
        /// An agent cannot read one of Consul's files, or cannot run a check. The log names all faults.
        service_files,
        /// The commands of checks run as root. Set `node.command_user`, to `root` if that is intended.
        commands_as_root,
        /// The commands of checks run in the unit's whole sandbox, where their results can be wrong. Run `holdfast
        /// join` as root.
        commands_sandboxed,
        /// The servers refuse some of an agent's services, for example for lack of permission. If a Nomad allocation's
        /// token was deleted, run `nomad job restart -reschedule`.
        services_refused,
        /// The Consul port keeps refusing a local program's service or check. The log has the reason.
        registrations_refused,
        /// Changes to an agent's services have not reached the servers for 5 seconds.
        services_unpublished,
        /// The data takes 3/8 of `limits.memory` on the smallest member. The leader refuses to add data until it has
        /// shrunk by 5 %.
        memory,
        /// A snapshot does not fit on the disk, so the log cannot be shortened.
        snapshot_postponed,
        /// Writes wait while the servers replicate a large one.
        slow_replication,
        /// The server lags more than 5 seconds behind the leader, so its stale reads are old.
        behind,
        /// A setting that must be equal on all servers is more permissive here, so this server does not lead.
        lax_rules,
        /// Valid calls have been refused for 5 seconds, for lack of space, keys or capacity.
        calls_refused,
        /// All agents have fallen silent together (holdfast-services(7)).
        agents_silent,
        /// The last scheduled snapshot failed.
        backups_failing,
        /// This container's snapshots open only with the recovery key. Run `holdfast operator keyring recovery-key`,
        /// and keep the key.
        recovery_key_unsaved,
        /// The leader cannot finish a full key rotation, because writes are refused or keys are missing.
        reencryption_stalled,
        /// The server cannot rename the file of a removed key.
        removed_key_present,
        /// The namespace of Consul's keys has reached its quota, so no key can be added, not even for a lock.
        kv_quota_full,
        /// The data has reached 3 GiB, and a snapshot holds at most 4 GiB.
        state_too_large,
        /// The clocks of two members differ by more than 3 seconds.
        clocks_disagree,
        /// The named members last ran a version that this server refuses. Upgrade them as the changelog says, or remove
        /// those that are gone.
        servers_outdated,
        /// Another cluster contacts this server, because one of its members had this address. Remove that member there,
        /// or, if this server lost its data, empty its data directory and let it join.
        other_cluster,
        /// No server of a linked site answers. `holdfast site list` names it (holdfast-sites(7)).
        site_unreachable,
        /// The link to a site is off after a restore, or has been ended. Resume it, link the site again, or unlink it.
        site_link_off,
        /// The server's `datacenter` has been changed to the name of a linked site. Change it back, or unlink that site.
        site_name_taken,
        /// Lines of the audit log were lost within the last minute, or its writes fail or hang. With `audit.enforce`,
        /// calls are refused.
        audit_failing,
        /// The process's certificate, or a CA's, is in the last sixth of its life and has at most 30 days left.
        certificate_expiring,
        /// The files of `tls.http_cert_file` are unusable, and the log says why. Correct them; no reload is needed.
        https_certificate_refused,
        /// The certificate from `tls.http_cert_file` expires soon. Check the program that renews it.
        https_certificate_expiring,
        /// The certificate from `tls.http_cert_file` has expired or is not valid yet, so browsers refuse it.
        https_certificate_expired,
        /// The servers' certificates are not valid by this machine's clock. Check the clocks, and then the servers'
        /// logs.
        certificate_clock,
        /// The servers still use a CA that was replaced without its key. Repeat `holdfast ca rotate --compromised` with
        /// `--force`, as root on a server.
        ca_handover,
        /// The cluster has revoked this machine, or does not know it. Run `holdfast join --reset` with a new token.
        enrolment_refused,
        /// `holdfast enrolment list` shows certificates in the last sixth of their life. Absent machines and unused
        /// profiles cause only a notice.
        enrolments_expiring,
        /// The server started with TLS files that some peers refuse, and `holdfastd -t` names the fault. Under `holdfastd
        /// agent`, the files are unusable, and the log says why.
        certificate_refused,
    }
    "Notice" {
        /// Some agents run an outdated version, which `holdfast node list` shows. The servers keep serving them.
        agents_outdated,
        /// Ephemeral agents are never revoked, because `heartbeat.purge_after` is 0s. Set it on all servers.
        ephemeral_kept,
        /// The last reload failed, so the next start may fail too. `holdfastd -t` names the fault.
        reload_refused,
        /// The server of `holdfastd agent` has joined, but has no vote yet. `/readyz` answers 503 meanwhile.
        not_voting,
        /// The data takes 60 % of the size at which `memory` begins. From 72 %, the servers may refuse to restore their
        /// own snapshot.
        memory_filling,
        /// In the last hour, versions of variables were dropped early for lack of memory or disk space.
        history_full,
        /// The tokens of logins take 40 % of their quota. From 60 %, the server is degraded and may refuse logins.
        /// Delete those of dead machines, or raise `limits.memory`.
        login_tokens,
    }
    "Degraded or unavailable" {
        /// Another process has this server's ID. The one that the cluster refused is unavailable.
        duplicate_id,
        /// A new server has too little memory for the data. Restart it with the amount that the condition names.
        too_small_to_join,
        /// The server lacks keys of the key ring, and cannot show what they encrypt (holdfast-troubleshooting(7)).
        missing_keys,
        /// PostgreSQL does not answer.
        database_unreachable,
        /// The server has given up its lease, because it cannot write to the database.
        database_unwritable,
        /// The database is empty, partly restored, or holds another cluster. Correct the URL or schema, or restore it.
        wrong_database,
        /// The database is a former primary. Stop it, or point the URL at the new one.
        old_timeline,
        /// The process's certificate, or a CA's, has expired. Replace it and reload. On an enrolled machine, check the
        /// clock and the log, and for the CA run `holdfast ca rotate`.
        certificate_expired,
        /// Calls of one kind have all failed or hung for 5 seconds, and no other condition explains why.
        calls_failing,
    }
};

/// Whether the table has a condition of this name.
pub(crate) fn has_row(name: &str) -> bool {
    CONDITIONS.iter().any(|(_, rows)| rows.iter().any(|(listed, _)| *listed == name))
}
