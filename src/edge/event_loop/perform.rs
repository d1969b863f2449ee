//! Performs the server's outputs other than socket I/O, and handles the replies of other threads to them.

use crate::agent::io::SaveError;
use crate::base::time::{Clock, Instant};
use crate::server::io::ServicesReload;
use crate::server::io::{Input, NodeInput, NodeOutput, Output};
use crate::server::machine::Machine;
use crate::server::tasks::backups::BackupReport;

use super::{EventLoop, Services, Timer};
use crate::edge::enrolment::renew::{self, RenewalResult};
use crate::edge::workers::audit::Audit;
use crate::edge::workers::file_worker::FileRequest;
use crate::edge::workers::inbox::InboxMessage;
use crate::edge::workers::reload::{LoadedConfig, Reloader, ServiceFiles};
use crate::edge::workers::{key_fetch, logging};

impl<M: Machine> EventLoop<M> {
    pub(super) fn drain_outputs(&mut self) {
        while let Some(output) = self.machine.poll_output() {
            self.perform(output);
        }
    }

    /// Whether a reply must wait for [`Self::flush_audit`]. The replies of a turn share one such wait.
    pub(super) fn has_audit_lines(&self) -> bool {
        self.services.audit.as_ref().is_some_and(Audit::has_new_lines)
    }

    /// Writes the queued audit lines. Call it before sending anything that may be a reply.
    pub(super) fn flush_audit(&mut self) {
        if let Some(audit) = &mut self.services.audit {
            audit.flush(&self.clock);
            self.send_held_datagrams();
        }
    }

    pub(in crate::edge) fn perform(&mut self, output: Output) {
        match output {
            Output::Flush(conn) => self.connections.queue_write(conn),
            Output::Close { conn, linger, abort } => self.close(conn, linger, abort),
            Output::Datagram { socket, from, to, bytes } => self.send_datagram(socket, from, to, bytes),
            Output::AskRecursor { ticket, to, is_tcp, bytes } => {
                let asked = self.recursors.ask(self.poll.registry(), self.caps.recursors, ticket, (to, is_tcp), bytes);
                self.follow_ups.extend(asked.err().map(|fault| Input::FromRecursor { ticket, result: Err(fault) }));
            }
            Output::CloseRecursor { ticket } => self.recursors.close(ticket),
            Output::Read { conn, on } => self.set_reading(conn, on),
            Output::Cluster(output) => self.perform_for_cluster(output),
            Output::Run(mut job) => {
                if let Some(reset) = &self.services.bootstrap_reset {
                    reset.attach(&mut job);
                }
                if let Some((job, outcome)) = self.services.pool.run(job) {
                    self.follow_ups.push_back(Input::Ran { job: job.id, outcome });
                }
            }
            Output::Propose(proposals) => {
                let refused = self.services.proposals.propose(self.clock.now(), proposals);
                self.follow_ups.extend(refused.into_iter().map(|id| Input::NotEnqueued { id }));
                self.set_proposals_timer(self.clock.now());
            }
            Output::Audit(line) => {
                if let Some(audit) = &mut self.services.audit {
                    audit.queue(&line);
                }
            }
            Output::SyncAudit { ticket, lines } => {
                let Some(audit) = &self.services.audit else {
                    return self.follow_ups.push_back(Input::AuditSynced { ticket, is_durable: false });
                };
                let inbox = self.services.inbox.clone();
                audit.sync(&lines, move |is_durable| _ = inbox.tell(InboxMessage::AuditSynced(ticket, is_durable)));
            }
            Output::Node(output) => self.perform_for_node(output),
            Output::RememberServers(known) => {
                if let Some(reloader) = &self.services.reloader {
                    self.node_workers.remember_servers(reloader.state_dir(), &known);
                }
            }
            Output::Renew(order) => {
                let Services { reloader: Some(reloader), keyring, inbox, .. } = &self.services else { return };
                if let Err(error) = renew::start(*order, reloader.config(), keyring.clone(), inbox) {
                    self.follow_ups.push_back(Input::Renewed(Box::new(Err(error.to_string().into()))));
                }
            }
            Output::FetchKeys { source, delay } => {
                if let Err(error) = key_fetch::start(source.clone(), delay, &self.services.inbox) {
                    self.follow_ups.push_back(Input::KeysFetched(source, Err(error.to_string())));
                }
            }
            Output::Backup(request) => {
                let started = match &self.services.backups {
                    Some(backups) => backups.start(request, self.machine.backup_owner(), &self.services.inbox),
                    None => Err("there is no directory for backups".to_owned()),
                };
                if let Err(error) = started {
                    let report = BackupReport { error: Some(error), ..BackupReport::default() };
                    self.follow_ups.push_back(Input::BackedUp(report));
                }
            }
            Output::SaveBeforeRestore(backup) => {
                let (id, owner) = (backup.id, self.machine.backup_owner());
                let folder = self.services.backups.as_ref().ok_or("there is no directory for backups".to_owned());
                if let Err(error) = folder.and_then(|it| it.start_before_restore(*backup, owner, &self.services.inbox))
                {
                    self.follow_ups.push_back(Input::SavedBeforeRestore { id, result: Err(error) });
                }
            }
            Output::MakeSigningKey { key_id, fresh } => self.fetch_signing_key(key_id, fresh),
            Output::ForgetKey { key_id } => self.ask_files(FileRequest::SetKeyAside(key_id)),
            Output::ReloadServices(wanted) => self.start_services_reload(Some(wanted)),
            Output::Reload => {
                self.reopen_audit();
                self.reload_wanted = true;
                self.start_reload();
            }
            Output::Stop => {
                self.begin_to_stop();
                self.follow_ups.push_back(Input::Stop);
            }
            Output::Leave => {
                self.begin_to_stop();
                self.follow_ups.push_back(Input::Leave);
            }
            Output::ToOwnServer(order) => {
                _ = self.services.own_server.as_ref().map(|inbox| inbox.tell(InboxMessage::Order(order)));
            }
            // The agent blocks while it gives an order, so the server must not block for the agent.
            Output::ToOwnAgent(report) => _ = self.services.own_agent.as_ref().map(|agent| agent.try_send(report)),
            Output::Log { level, target, text } => log::log!(target: target, level, "{text}"),
            Output::Monitor(level) => {
                if let Some(logs) = &self.services.logs {
                    logs.monitor(level);
                }
            }
            Output::StopAccepting => self.close_listeners(),
            Output::CloseDns => {
                self.flush_audit();
                self.dns_sockets.clear();
            }
            Output::Status(text) => {
                self.services.notifier.status(&text);
                self.notify_waiting();
            }
            Output::Ready => self.become_ready(),
            // A successor that cannot serve must not replace a relay that can.
            Output::NeedsOperator if self.ready || super::upgrade::is_successor() => {}
            Output::NeedsOperator => {
                self.services.notifier.needs_operator();
                self.notify_waiting();
            }
            Output::Exit { status } => self.exit = Some(status),
        }
    }

    fn is_being_replaced(&self) -> bool {
        self.services.succession.as_ref().is_some_and(|succession| succession.under_way)
    }

    /// Passes a worker's result to the node agent.
    pub(super) fn feed_node(&mut self, input: NodeInput) {
        if let NodeInput::RegistrationsSaved(result) | NodeInput::MaintenanceSaved(result) = &input {
            let file = usize::from(matches!(input, NodeInput::MaintenanceSaved(_)));
            self.node_workers.has_failed[file] = matches!(result, Err(SaveError::Failed(_)));
            self.node_workers.is_saving = false;
            if self.services.succession.as_ref().is_some_and(|succession| succession.is_postponed) {
                self.hand_over();
            }
        }
        self.feed(Input::Node(input));
    }

    fn perform_for_node(&mut self, output: NodeOutput) {
        let tls = self.services.reloader.as_ref().and_then(Reloader::check_tls);
        let is_upgrading = self.is_being_replaced() || (!self.ready && super::upgrade::is_successor());
        let state_dir = self.services.reloader.as_ref().filter(|_| !is_upgrading).map(Reloader::state_dir);
        let command_user = self.services.reloader.as_ref().and_then(Reloader::command_user);
        let answer = self.node_workers.perform(output, (tls, command_user), state_dir, &self.services.inbox);
        self.follow_ups.extend(answer.map(Input::Node));
    }

    pub(super) fn retry_proposals(&mut self, now: Instant) {
        let late = self.services.proposals.retry(now);
        self.follow_ups.extend(late.into_iter().map(|id| Input::NotEnqueued { id }));
        self.set_proposals_timer(now);
    }

    /// Resets the retry timer. One is enough, because every turn retries all waiting proposals.
    fn set_proposals_timer(&mut self, now: Instant) {
        let next = self.services.proposals.next_retry(now);
        self.timers.reschedule(std::mem::replace(&mut self.proposals_timer, next), next, Timer::Proposals);
    }

    pub(super) fn fetch_signing_key(&mut self, key_id: Option<String>, fresh: bool) {
        let Some(keyring) = &self.services.keyring else { return };
        if let Err(error) = keyring.fetch(key_id.clone(), fresh, &self.services.inbox) {
            if fresh {
                log::error!("cannot make a new key: error=\"{error}\"");
                self.follow_ups.push_back(Input::NoKey { error: error.to_string() });
            } else {
                self.retry_signing_key(key_id, &error.to_string());
            }
        }
    }

    /// Stops accepting and drops the listening sockets. The state machine logs this itself (R1.4).
    fn close_listeners(&mut self) {
        self.accept_last();
        for acceptor in self.acceptors.drain(..) {
            // A socket that the service manager opened stays open with it, and would go on to wake us.
            if let Err(error) = acceptor.deregister(self.poll.registry()) {
                log::debug!("listener is watched no more: error=\"{error}\"");
            }
        }
    }

    fn become_ready(&mut self) {
        self.ready = true;
        self.services.notifier.ready();
        self.notify_waiting();
        self.take_over();
        log::info!("ready");
        if let Some(logs) = &self.services.logs {
            logs.ready();
        }
    }

    /// Starts a pending reload, even before the server is ready: it may be waiting for a new certificate.
    pub(super) fn start_reload(&mut self) {
        if !self.reload_wanted {
            return;
        }
        self.reload_wanted = false;
        let started = match &mut self.services.reloader {
            Some(reloader) => reloader.start(&self.services.inbox),
            None => Err(std::io::Error::other("this process has no configuration to read")),
        };
        match started {
            Ok(true) => {
                log::info!("reloading the configuration");
                self.services.notifier.reloading();
            }
            Ok(false) => {}
            Err(error) => {
                log::error!("configuration not reloaded: error=\"{error}\"");
                self.follow_ups.push_back(Input::ReloadEnded(Err(format!("configuration not reloaded: {error}"))));
            }
        }
        self.notify_waiting();
    }

    pub(super) fn end_renewal(&mut self, result: RenewalResult) {
        let result = result.0.map(|(renewed, material)| {
            self.services.expiry.watch_all(&material);
            self.certificates.public.attach(&material);
            // Health and metrics describe the new files from the next turn on.
            self.gauges_at = None;
            renewed
        });
        self.feed(Input::Renewed(Box::new(result)));
    }

    /// Reopens the audit log, which may have been rotated.
    pub(super) fn reopen_audit(&self) {
        if let Some(audit) = &self.services.audit {
            audit.reopen();
        }
    }

    pub(super) fn end_reload(&mut self, result: Result<Box<LoadedConfig>, Vec<String>>) {
        let Some(reloader) = &mut self.services.reloader else { return };
        self.reload_wanted |= reloader.ended();
        match result {
            Ok(new) => {
                if let Some(logs) = &self.services.logs {
                    logs.set_filter(&logging::filter_of(new.config.log_filter.as_deref()));
                }
                self.services.expiry.watch_all(&new.tls);
                self.timers.set(self.clock.now(), Timer::Certificates);
                // Health and metrics describe the new files from the next turn on.
                self.gauges_at = None;
                let mut warnings = new.tls.warnings.clone();
                warnings.extend(new.tls.faults.iter().map(ToString::to_string));
                warnings.extend(new.tls.overdue_list(self.clock.wall()));
                warnings.extend(new.config.node.warnings());
                let wanted = new.config.clone();
                let (reload, needs_restart) = reloader.take(*new);
                let keys = reloader.unapplied(&wanted);
                self.adopt_certificates();
                // Callers are answered first, because the new files may close their connections.
                self.report_reload(Ok(keys.iter().map(|key| (*key).to_owned()).collect()));
                self.feed(Input::Reload(Box::new(reload)));
                log::info!("configuration reloaded");
                if needs_restart {
                    log::warn!("some settings that changed need a restart: keys={}", keys.join(","));
                }
                warnings.iter().for_each(|warning| log::warn!("{warning}"));
            }
            Err(errors) => {
                let text = format!("configuration not reloaded, the old one stays in force: {}", errors.join("; "));
                log::error!("{text}");
                self.report_reload(Err(text));
            }
        }
        self.services.notifier.reloaded();
        self.notify_waiting();
        self.start_reload();
        self.start_services_reload(None);
    }

    /// Starts a reload of the services' files that is newly wanted, or that has waited for another reload.
    fn start_services_reload(&mut self, wanted: Option<ServicesReload>) {
        let Some(reloader) = &mut self.services.reloader else { return };
        reloader.wants_services = wanted.or(reloader.wants_services.take());
        if let Err(error) = reloader.start_services(&self.services.inbox) {
            self.follow_ups.push_back(Input::ServicesReloaded(Err(format!("services not reloaded: {error}"))));
        }
    }

    pub(super) fn end_services_reload(&mut self, result: Result<Box<ServiceFiles>, Vec<String>>) {
        let Some(reloader) = &mut self.services.reloader else { return };
        self.reload_wanted |= reloader.ended();
        let result = result.map_err(|errors| errors.join("; ")).and_then(|new| {
            new.warnings.iter().for_each(|warning| log::warn!("{warning}"));
            if new.wants_all {
                // The signal reaches the server's event loop too.
                signal_hook::low_level::raise(signal_hook::consts::SIGHUP).map_err(|error| error.to_string())?;
            }
            reloader.take_services(*new).ok_or_else(|| "this process has no node".to_owned())
        });
        let result = result.map_err(|why| format!("services not reloaded, the old ones stay in force: {why}"));
        match &result {
            Ok(_) => log::info!("services reloaded"),
            Err(text) => log::error!("{text}"),
        }
        // A full reload goes first, because the server may ask for the services again at once.
        self.start_reload();
        self.feed(Input::ServicesReloaded(result));
        self.start_services_reload(None);
    }

    /// Tells the server the result of a reload, unless another follows: a caller that asked meanwhile may have changed
    /// the files after this one read them.
    fn report_reload(&mut self, result: Result<Vec<String>, String>) {
        if !self.reload_wanted {
            self.feed(Input::ReloadEnded(result));
        }
    }
}
