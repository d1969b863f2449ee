//! The I/O layer of an agent: its settings, reloads, probes and file of registrations.

use std::sync::Arc;
use std::time::Duration;

use crate::agent::io::SaveError;
use crate::base::service::Probe;
use crate::server::io::{ClusterFile, Input, NodeInput, NodeOutput, Reload, Settings, TlsReload};
use crate::sim::context::{Event, ProcessEvent, SimContext};
use crate::sim::host::machine::HostNumber;
use crate::sim::host::process::Process;
use crate::sim::mutants::fault::Mutant;

use super::registrants::{CheckKind, Mode};

/// Maximum time that it takes to save the registrations.
const SAVE_MAX: Duration = Duration::from_millis(200);

impl SimContext {
    /// Adds the configuration of a host's agent, if it has one, to its settings.
    pub(in crate::sim) fn with_agent(&mut self, host: HostNumber, mut settings: Settings) -> Settings {
        settings.heartbeat_keep_for = super::KEEP_FOR;
        if let Some(relay) = &mut settings.relay {
            relay.node = self.node_setup(host).map(Arc::new);
            settings.registrations = self
                .history
                .machines
                .on_host(host)
                .map(|it| it.stored.clone().with_renewals(&it.renewals))
                .unwrap_or_default();
        } else if self.options.agents > 0 && self.fault(Mutant::ServiceNoFailoverTtl, 100) {
            (settings.heartbeat_unlist_after, settings.heartbeat_keep_for) =
                (Duration::from_millis(900), Duration::ZERO);
        } else if self.options.agents > 0 && self.fault(Mutant::ServiceLateUnlisting, 100) {
            settings.heartbeat_unlist_after = Duration::from_secs(3600);
        }
        settings
    }

    /// Returns the duration and the result of a probe that starts now.
    fn probe(&mut self, host: HostNumber, probe: &Probe, timeout: Duration) -> (Duration, Result<(), String>) {
        let machine = self.history.machines.on_host(host);
        let configured = machine.and_then(|it| it.now.programs.iter().find(|one| one.probe.as_ref() == Some(probe)));
        let registered = machine.and_then(|it| it.registrants.iter().find(|one| one.is_target_of(probe)));
        let (is_running, hangs) = match (configured, registered) {
            (Some(one), _) => (one.is_running, one.hangs),
            // A program that leaves serves until it has deregistered.
            (_, Some(one)) => (matches!(one.mode(), Mode::Serving | Mode::Left), one.check == CheckKind::Http),
            (None, None) => (false, false),
        };
        let passes = match is_running {
            true => !self.fault(Mutant::ServiceFlakyProbes, 40),
            false => self.fault(Mutant::ServiceBlindProbes, 100),
        };
        match (passes, hangs) {
            (true, _) => (self.a_while(timeout / 2), Ok(())),
            (false, true) => (timeout, Err("no answer in time".to_owned())),
            (false, false) => (self.a_while(timeout / 100), Err("connection refused".to_owned())),
        }
    }
}

impl Process {
    /// Performs an output of the agent.
    pub(in crate::sim) fn serve_agent(&mut self, cx: &mut SimContext, output: NodeOutput) {
        let Some(address) = cx.history.machines.on_host(self.host).map(|machine| machine.address()) else {
            return cx.violation(format!("server {} has no agent, but asks for {output:?}", self.host));
        };
        let (wait, input) = match output {
            NodeOutput::Probe { ticket, probe, timeout } => {
                let (wait, result) = cx.probe(self.host, &probe, timeout);
                (wait, NodeInput::Probed { ticket, result })
            }
            NodeOutput::CancelProbe(_) => return,
            NodeOutput::SaveMaintenance(..) => {
                (Duration::ZERO, NodeInput::MaintenanceSaved(Err(SaveError::Failed("not simulated".to_owned()))))
            }
            NodeOutput::SaveRegistrations(_, all) => {
                let is_lost = cx.fault(Mutant::ServiceLoseRegistrations, 100);
                if let Some(machine) = cx.history.machines.on_host_mut(self.host).filter(|_| !is_lost) {
                    machine.stored.0.services = all.0.services;
                }
                (cx.a_while(SAVE_MAX), NodeInput::RegistrationsSaved(Ok(())))
            }
            NodeOutput::AmendRegistrations(amendment) => {
                if let Some(machine) = cx.history.machines.on_host_mut(self.host) {
                    amendment.apply(&mut machine.stored);
                }
                (cx.a_while(SAVE_MAX), NodeInput::RegistrationsSaved(Ok(())))
            }
            NodeOutput::Resolve(_) => {
                return cx.violation(format!("no program registers a host name, but an agent asks for {output:?}"));
            }
            NodeOutput::SaveRenewals(times) => {
                if let Some(machine) = cx.history.machines.on_host_mut(self.host) {
                    machine.renewals = times;
                }
                return;
            }
            NodeOutput::SavePermissions(permissions) => {
                if let Some(machine) = cx.history.machines.on_host_mut(self.host) {
                    machine.stored.0.permissions = Some(permissions);
                }
                return;
            }
            NodeOutput::FindAddress { .. } => (Duration::ZERO, NodeInput::Address(Ok(address))),
            NodeOutput::ReadHostStats => (Duration::ZERO, NodeInput::HostStats(Err("not simulated".to_owned()))),
        };
        cx.after(wait, Event::Process(self.incarnation, ProcessEvent::Node(input)));
    }

    /// Passes the machine's current configuration to the relay, as SIGHUP does.
    pub(in crate::sim) fn reload_agent(&mut self, cx: &mut SimContext) {
        let settings = cx.options.settings(self.host, self.incarnation, ClusterFile::default());
        let settings = cx.with_agent(self.host, settings);
        let reload = Reload {
            config: settings.config,
            tls: TlsReload {
                rpc_security: settings.rpc_security,
                http_security: settings.http_security,
                consul_security: settings.consul_security,
                certificates: settings.certificates,
                tls_changed: false,
                dial_tls: settings.dial_tls,
            },
            relay: settings.relay,
            dns_token: settings.dns_token,
            consul_token: settings.consul_token,
            enrolment: None,
        };
        self.feed(cx, Input::Reload(Box::new(reload)));
    }
}
