//! `holdfast operator`: connections, health, raft. Snapshots and the key ring have files of their own.

mod database;
pub(super) mod keyring;
mod recover;
pub(super) mod snapshot;
mod top;

use std::io::Write;

use serde_json::{Value, json};

use crate::cli::args::{OperatorCommand, RaftCommand, RelayCommand, SecretCommand};
use crate::cli::debug;
use crate::cli::output;
use crate::cli::server;
use crate::cli::server::yes_no;
use crate::cli::{Context, Exit, Failure, target};
use crate::console::log_line;
use crate::edge::storage::secret_file;
use crate::edge::storage::wrapping::WrappingKeys;
use crate::wire::body::agent::ReloadResponse;
use crate::wire::body::operator::{
    ConnectionStub, ConnectionsResponse, RaftPeerByIdRequest, RaftPeerRequest, RaftServer, RelayMoveRequest, WriteOnly,
};
use crate::wire::body::query::GenericRequest;
use crate::wire::methods::{self, Unary};

/// Runs an `operator` subcommand.
///
/// # Errors
/// Returns the subcommand's failure.
pub(crate) fn run(context: &Context, out: &mut dyn Write, command: &OperatorCommand) -> Result<Exit, Failure> {
    match command {
        OperatorCommand::Connections { .. } => connections(context, out),
        OperatorCommand::Top { limit, .. } => top::run(context, out, *limit),
        OperatorCommand::Relay { command: None } => relay(context, out),
        OperatorCommand::Relay { command: Some(RelayCommand::Move { server }) } => {
            let request = RelayMoveRequest { server: server.clone(), query: context.query() };
            context.client().invoke(methods::RelayMove, &request)?;
            let text = format!("Moving calls, streams and nodes away from {}", output::clean(server));
            context.print(out, &json!({ "left": server }), &text)
        }
        OperatorCommand::Drain { .. } => {
            change(context, methods::HoldfastDrain)?;
            let text = "Shutting down: the process finishes the requests in progress and exits.";
            context.print(
                out,
                &json!({ "drains": true, "server": target::name(context) }),
                &target::labelled(context, text),
            )
        }
        OperatorCommand::Reload { .. } => reload(context, out),
        OperatorCommand::Health => server::health(context, out),
        OperatorCommand::Raft(command) => raft(context, out, command),
        OperatorCommand::Recover { yes, data_dir } => recover::run(context, out, data_dir, *yes),
        OperatorCommand::Snapshot(command) => snapshot::run(context, out, command),
        OperatorCommand::Keyring(command) => keyring::run(context, out, command),
        OperatorCommand::Secret(command) => secret(context, out, command),
        OperatorCommand::Check { config, set } => database::check(context, out, &super::config_source(config, set)),
        OperatorCommand::Debug(args) => debug::run(context, out, args),
    }
}

/// Sends a request that changes the process to which the command is bound, and names that process if it fails.
fn change<M: Unary<Request = GenericRequest>>(context: &Context, method: M) -> Result<M::Reply, Failure> {
    let reply = context.client().invoke(method, &GenericRequest { query: context.query() });
    Ok(reply.inspect_err(|_| target::announce(context, None))?)
}

fn reload(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let reply: ReloadResponse = change(context, methods::HoldfastReload)?;
    let text = match reply.needs_restart.as_slice() {
        [] => "Reloaded.".to_owned(),
        keys => format!("Reloaded. These changes need a restart: {}", output::clean(&keys.join(", "))),
    };
    let value =
        json!({ "reloaded": reply.reloaded, "needs_restart": reply.needs_restart, "server": target::name(context) });
    context.print(out, &value, &target::labelled(context, &text))
}

fn connections(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let request = GenericRequest { query: context.query() };
    let reply = context.client().invoke(methods::HoldfastConnections, &request)?;
    if context.json {
        output::json(out, &reply.connections.iter().map(|stub| to_json(stub, target::name(context))).collect())?;
    } else {
        print(out, &reply)?;
    }
    Ok(Exit::Done)
}

fn print(out: &mut dyn Write, reply: &ConnectionsResponse) -> Result<(), Failure> {
    let head = ["Peer", "Protocol", "TLS", "Certificate", "Node", "Streams", "Calls"];
    output::list(out, &reply.connections, head, |stub| {
        [
            output::clean(&stub.peer),
            output::clean(&stub.protocol),
            yes_no(stub.tls),
            output::or_dash(&stub.certificate_names.join(",")),
            output::or_dash(&output::short_id(&stub.node_id)),
            stub.streams.to_string(),
            stub.calls.to_string(),
        ]
    })?;
    if reply.total > reply.connections.len() as u64 {
        writeln!(out, "... {} of {}", reply.connections.len(), reply.total)?;
    }
    Ok(())
}

fn relay(context: &Context, out: &mut dyn Write) -> Result<Exit, Failure> {
    let request = GenericRequest { query: context.query() };
    let reply = context.client().invoke(methods::HoldfastRelay, &request)?;
    if context.json {
        let servers = reply.servers.iter().map(|one| {
            json!({
                "address": one.address, "name": one.name, "alive": one.alive, "leader": one.leader,
                "calls": one.calls, "streams": one.streams, "nodes": one.nodes,
            })
        });
        let streams = reply.streams.iter().map(|one| {
            json!({
                "client": one.client, "method": one.method, "server": one.server, "moves": one.moves,
                "index": one.index,
            })
        });
        let (servers, streams): (Vec<_>, Vec<_>) = (servers.collect(), streams.collect());
        output::json(out, &json!({ "servers": servers, "streams": streams, "total": reply.total }))?;
        return Ok(Exit::Done);
    }
    output::list(out, &reply.servers, ["Server", "Name", "Alive", "Leader", "Calls", "Streams", "Nodes"], |one| {
        let (address, name) = (output::clean(&one.address), output::clean(&one.name));
        let [calls, streams, nodes] = [one.calls, one.streams, one.nodes].map(|count| count.to_string());
        [address, name, yes_no(one.alive), yes_no(one.leader), calls, streams, nodes]
    })?;
    if !reply.streams.is_empty() {
        writeln!(out)?;
        output::list(out, &reply.streams, ["Client", "Stream", "Server", "Moves", "Index"], |one| {
            let (client, method) = (output::clean(&one.client), output::clean(&one.method));
            [client, method, output::or_dash(&one.server), yes_no(one.moves), one.index.to_string()]
        })?;
    }
    if reply.total > reply.streams.len() as u64 {
        writeln!(out, "{} of {} streams are listed.", reply.streams.len(), reply.total)?;
    }
    Ok(Exit::Done)
}

fn raft(context: &Context, out: &mut dyn Write, command: &RaftCommand) -> Result<Exit, Failure> {
    let client = context.client();
    match command {
        RaftCommand::ListPeers => {
            let request = GenericRequest { query: context.query() };
            let reply = client.invoke(methods::OperatorRaftGetConfiguration, &request)?;
            let to_json = |one: &RaftServer| {
                json!({
                    "id": one.id, "name": one.node, "address": one.address, "leader": one.leader,
                    "voter": one.voter,
                })
            };
            context.print_list(out, &reply.servers, to_json, ["ID", "Name", "Address", "Leader", "Voter"], |one| {
                [
                    output::clean(&one.id),
                    output::clean(&one.node),
                    output::clean(&one.address),
                    yes_no(one.leader),
                    yes_no(one.voter),
                ]
            })
        }
        RaftCommand::RemovePeer(peer) => {
            let id = peer.member();
            let request = RaftPeerByIdRequest { id: id.to_owned(), write: context.write() };
            client.invoke(methods::OperatorRaftRemovePeerById, &request)?;
            context.print(out, &json!({ "name": id }), &format!("Removed {}", output::clean(id)))
        }
        RaftCommand::TransferLeadership(peer) => {
            let id = peer.member();
            // An id has no colon, an address always has one.
            let (id, address) = if id.contains(':') { ("", id) } else { (id, "") };
            let request = RaftPeerRequest { id: id.to_owned(), address: address.to_owned(), write: context.write() };
            let reply = client.invoke(methods::OperatorTransferLeadershipToPeer, &request)?;
            for warning in server::audit_warnings(&client, &GenericRequest { query: context.query() }) {
                log_line(&format!("warning: {}", output::clean(&warning)));
            }
            let value = json!({"id": reply.to.id, "address": reply.to.address, "led_already": reply.noop});
            let what = if reply.noop { "Already the leader:" } else { "New leader:" };
            context.print(out, &value, &format!("{what} {}", output::clean(&reply.to.address)))
        }
    }
}

fn secret(context: &Context, out: &mut dyn Write, command: &SecretCommand) -> Result<Exit, Failure> {
    match command {
        SecretCommand::Show { data_dir, wrapping_key } => {
            let wrapping = WrappingKeys::given(wrapping_key.as_deref()).map_err(Failure::Usage)?;
            let kept = secret_file::read(data_dir, &wrapping.unwrap_or_default()).map_err(Failure::Other)?;
            if kept.number == 0 {
                let folder = data_dir.display();
                let text = format!("{folder} has no cluster secret: its server gets one once there is a leader");
                return Err(Failure::Other(text));
            }
            let text = secret_file::to_text(&kept.secret);
            context.print(out, &json!({ "secret": text }), &text)
        }
        SecretCommand::Rotate => {
            context.client().invoke(methods::SecretRotate, &WriteOnly { write: context.write() })?;
            let text = "The cluster has a new secret; \"holdfast operator secret show DATA_DIR\" prints it.";
            context.print(out, &json!({ "rotated": true }), text)
        }
    }
}

fn to_json(stub: &ConnectionStub, server: Option<&str>) -> Value {
    json!({
        "peer": stub.peer, "protocol": stub.protocol, "tls": stub.tls, "certificate_names": stub.certificate_names,
        "node_id": stub.node_id, "streams": stub.streams, "calls": stub.calls, "server": server,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_table_marks_missing_values_and_truncation() {
        let stub = ConnectionStub {
            peer: "127.0.0.1:5000".to_owned(),
            protocol: "multiplex_v2".to_owned(),
            node_id: "0123456789".to_owned(),
            streams: 2,
            ..ConnectionStub::default()
        };
        let mut out = Vec::new();
        print(&mut out, &ConnectionsResponse { connections: vec![stub], total: 3 }).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(text.contains("127.0.0.1:5000  multiplex_v2  no   -            01234567  2        0"), "{text}");
        assert!(text.ends_with("... 1 of 3\n"), "{text}");
    }
}
