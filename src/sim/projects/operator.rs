//! The operator of both projects, who changes a cluster only when all its servers vote.

use std::time::Duration;

use crate::server::io::{Input, KnownServers};
use crate::sim::host::machine::{replica_id, server_id};

use super::containers::Container;
use super::{Event, Network, TICK};

/// The most time between the stop of a container and the start of the next.
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// The most servers of a cluster.
const SERVERS_MAX: usize = 5;

impl Network {
    pub(super) fn create_projects(&mut self) {
        for project in 0..2 {
            (0..3).for_each(|nth| self.create_server(project, format!("server{nth}.project{project}")));
            let fixed_address = self.rng.chance(1, 2).then(|| 1 + self.rng.below(6) as u8);
            let name = format!("client.project{project}");
            self.containers.push(Container { project, name, fixed_address, ..Container::default() });
            self.start_soon(self.containers.len() - 1);
        }
    }

    fn create_server(&mut self, project: usize, name: String) {
        self.containers.push(Container { project, name, is_server: true, ..Container::default() });
        self.start_soon(self.containers.len() - 1);
    }

    fn start_soon(&mut self, container: usize) {
        self.containers[container].is_wanted = true;
        let wait = self.rng.jitter(PAUSE_MAX);
        self.after(wait, Event::Start(container));
    }

    /// Returns the project's servers that are to run, or those that are not.
    fn servers(&self, project: usize, is_wanted: bool) -> Vec<usize> {
        let is_meant = |it: &Container| it.project == project && it.is_server && it.is_wanted == is_wanted;
        (0..self.containers.len()).filter(|number| is_meant(&self.containers[*number])).collect()
    }

    /// Whether the client writes, and every server that is to run votes and has done so for a moment.
    pub(super) fn is_settled(&self, number: usize) -> bool {
        let project = &self.projects[number];
        let votes =
            |server: usize| self.containers[server].ip.is_some() && project.voters.contains(&replica_id(server));
        project.outage.is_none()
            && project.written_at > project.changed_at + 2 * PAUSE_MAX
            && (!project.is_shrinking || self.servers(number, true).len() == project.voters.len())
            && self.servers(number, true).into_iter().all(votes)
    }

    pub(super) fn operate(&mut self) {
        let project = self.rng.below(2) as usize;
        if !self.is_settled(project) {
            return;
        }
        let (servers, stopped) = (self.servers(project, true), self.servers(project, false));
        let server = servers[self.rng.below(servers.len() as u64) as usize];
        let has_tasks_name = self.projects[project].has_tasks_name;
        let new_name = format!("task{}.project{project}", self.containers.len());
        let may_grow = has_tasks_name && servers.len() < SERVERS_MAX;
        let kind = self.rng.below(10);
        self.note(format_args!("operation {kind} on project {project}, with server {server}"));
        match (kind, stopped.last()) {
            (0 | 1, _) if self.is_settled(1 - project) => self.recreate_servers(),
            (0 | 1, _) => return,
            (2, _) => self.restart_client(project),
            (3, _) if may_grow => self.create_server(project, new_name),
            (4, Some(&old)) if may_grow && self.containers[old].ip.is_none() => self.start_soon(old),
            (5, _) if servers.len() > 3 => self.scale_down(server),
            _ => {
                let is_graceful = self.rng.chance(1, 2);
                self.stop(server, is_graceful);
                let name = if has_tasks_name { new_name } else { std::mem::take(&mut self.containers[server].name) };
                self.create_server(project, name);
            }
        }
        self.projects[project].changed_at = self.now;
        self.projects[project].is_shrinking = self.servers(project, true).len() < servers.len();
    }

    fn stop(&mut self, container: usize, is_graceful: bool) {
        self.containers[container].is_wanted = false;
        for incarnation in self.incarnations_of(container) {
            if is_graceful && self.processes.get(&incarnation).is_some_and(|process| process.is_server()) {
                self.feed(incarnation, Input::Stop);
            } else {
                self.kill(incarnation);
            }
        }
    }

    /// Recreates the servers of both projects with their volumes, so that they exchange addresses.
    fn recreate_servers(&mut self) {
        for project in 0..2 {
            for server in self.servers(project, true) {
                self.stop(server, false);
                self.start_soon(server);
            }
            (self.projects[project].outage, self.projects[project].changed_at) = (Some(self.now), self.now);
        }
    }

    fn restart_client(&mut self, project: usize) {
        let Some(client) = self.containers.iter().position(|it| it.project == project && !it.is_server) else { return };
        self.stop(client, false);
        if self.rng.chance(1, 2) {
            self.containers[client].known_servers = KnownServers::default();
        }
        self.start_soon(client);
        self.projects[project].outage = Some(self.now);
    }

    /// Stops a server for good, and sometimes removes it from its cluster first.
    fn scale_down(&mut self, server: usize) {
        self.containers[server].is_wanted = false;
        let request = format!("DELETE /v1/operator/raft/peer?id={}", server_id(server));
        for incarnation in self.incarnations_of(server) {
            if self.processes.get(&incarnation).is_some_and(|process| process.is_server()) && self.rng.chance(1, 2) {
                self.call(incarnation, &request, "");
            }
            self.after(8 * TICK, Event::Input(incarnation, Input::Stop));
        }
    }
}
