//! Chooses the server for each command that concerns one: the server of `--server`, or else a default.
//!
//! The choice binds the command's [`Context`], so that none of its calls reaches another process.

mod local;
mod quorum;
pub(super) mod table;

use std::sync::Arc;

use crate::cli::args::{
    Command, MonitorArgs, OperatorCommand, PeerArgs, RaftCommand, ServerCommand, SnapshotCommand, UiArgs,
};
use crate::cli::{Context, Failure, output};
use crate::client::Error;
use crate::client::bound::Process;
use crate::client::interactive::Interactive;
use crate::console::log_line;
use crate::wire::body::query::GenericRequest;
use crate::wire::body::status::ServerRow;
use crate::wire::methods::{self};

use self::table::{Route, Table};

/// Binds `context` to the server that `command` concerns, or writes that server's ID into the command if the called
/// server passes it on. Does nothing for other commands.
///
/// # Errors
/// The server is unknown, does not answer or has to be named, or the user has declined a drain.
pub(super) fn select(context: &mut Context, command: &mut Command) -> Result<(), Failure> {
    use OperatorCommand::{Connections, Drain, Raft, Reload, Snapshot, Top};
    match command {
        Command::Status { server } | Command::Operator(Top { server: server @ Some(_), .. }) => {
            for_reading(context, server.as_deref(), Route::Any).map(drop)
        }
        Command::Ui(UiArgs { server, .. }) | Command::Server(ServerCommand::Members { server }) => {
            for_reading(context, server.as_deref(), Route::Any).map(|_| announce(context, server.as_deref()))
        }
        Command::Operator(Connections { server }) => {
            if !for_reading(context, server.as_deref(), Route::Any)? {
                bind_called(context)?;
            }
            announce(context, server.as_deref());
            Ok(())
        }
        Command::Operator(Snapshot(SnapshotCommand::Save { stale: true, server, .. })) => {
            for_snapshot(context, server.as_deref())
        }
        Command::Operator(Snapshot(SnapshotCommand::Save { server: Some(_), .. })) => {
            Err(Failure::Usage("--server needs --stale, since the leader provides the snapshot otherwise".to_owned()))
        }
        Command::Operator(Reload { server }) => for_changing(context, server.as_deref()),
        Command::Operator(Drain { server, yes }) => {
            let unbound = context.clone();
            for_changing(context, server.as_deref())?;
            if *yes { Ok(()) } else { quorum::confirm_drain(&unbound, context) }
        }
        Command::Operator(Raft(RaftCommand::RemovePeer(peer) | RaftCommand::TransferLeadership(peer))) => {
            for_peer(context, peer)
        }
        Command::Monitor(args) if args.node.is_empty() => for_monitor(context, args),
        _ => Ok(()),
    }
}

/// Returns the name of the process to which a command is bound.
pub(super) fn name(context: &Context) -> Option<&str> {
    process(context).map(|process| process.name.as_str()).filter(|name| !name.is_empty())
}

fn process(context: &Context) -> Option<&Process> {
    context.interactive.as_ref()?.bound_to.as_ref()
}

/// Returns a line of output with the name of the process in front.
pub(super) fn labelled(context: &Context, text: &str) -> String {
    name(context).map_or_else(|| text.to_owned(), |name| format!("{}: {text}", output::clean(name)))
}

/// Names the process on standard error, for output that has no place for it.
pub(super) fn announce(context: &Context, named: Option<&str>) {
    if let Some(process) = process(context) {
        remark(context, named.is_some(), process.role(), &process.name, &context.settings.address);
    }
}

fn remark(context: &Context, is_named: bool, role: &str, name: &str, address: &str) {
    // Scripts that were written without profiles expect no remark, and with `--json` an error must stand alone.
    if !context.json && (is_named || context.has_profile || context.shows_progress) {
        log_line(&output::clean(&format!("{role} {name} at {address}")));
    }
}

/// Returns a context whose calls all go to one process at one address.
fn bound(context: &Context, process: Process, address: &str) -> Context {
    let mut bound = context.clone();
    if !context.settings.addresses().contains(&address) {
        bound.address_origin = format!("the cluster's list of servers, for {}", process.name);
    }
    address.clone_into(&mut bound.settings.address);
    bound.interactive = Some(Arc::new(Interactive::new(&context.region).bound_to(process)));
    bound
}

/// Binds a command to the process that answers first. One that cannot name itself, such as Nomad, stays unbound.
fn bind_called(context: &mut Context) -> Result<(), Failure> {
    let client = context.client();
    match client.invoke(methods::HoldfastHealth, &GenericRequest::default()) {
        Ok(reply) => *context = bound(context, Process::of(&reply), client.address()),
        Err(Error::Answered { .. } | Error::Malformed(_)) => {}
        Err(error) => return Err(error.into()),
    }
    Ok(())
}

/// Binds a read to the named server, or else to this machine's if that answers. Returns whether it is bound.
fn for_reading(context: &mut Context, named: Option<&str>, route: Route) -> Result<bool, Failure> {
    if let Some(named) = named {
        let table = Table::needed(context)?;
        *context = table.reach(context, table.find(named)?, route)?;
        return Ok(true);
    }
    // An address that the user has given says which server is meant.
    let Some(table) = context.has_profile.then(|| Table::fetch(context).ok().flatten()).flatten() else {
        return Ok(false);
    };
    let own = local::server(context, &table).filter(|own| own.alive || table.leader().is_none());
    let Some(reached) = own.and_then(|own| table.reach_soon(context, own)) else { return Ok(false) };
    *context = reached;
    Ok(true)
}

/// Binds a stale snapshot. A stream cannot ask which process it has reached, so it needs the server's own address.
fn for_snapshot(context: &mut Context, named: Option<&str>) -> Result<(), Failure> {
    if !for_reading(context, named, Route::Advertised)?
        && context.has_profile
        && let Ok(Some(table)) = Table::fetch(context)
        && let Some(reached) = table.called().and_then(|called| table.reach_soon(context, called))
    {
        *context = reached;
    }
    announce(context, named);
    Ok(())
}

/// Binds a command that changes a process, and never guesses which.
fn for_changing(context: &mut Context, named: Option<&str>) -> Result<(), Failure> {
    let has_one_address = context.settings.addresses().len() == 1;
    // A profile's only address may be out of date, or lead to several servers.
    if named.is_none() && has_one_address && !context.has_profile {
        return bind_called(context);
    }
    let unnamed =
        |more: &str| Failure::Usage(format!("this command changes one server: name it with --server; {more}"));
    let table = match Table::needed(context) {
        // Several addresses are a fault of the command line, whether they answer or not.
        Err(why) if named.is_none() && !context.has_profile => {
            return Err(unnamed(&format!("the servers cannot be listed: {why}")));
        }
        table => table?,
    };
    let is_given = |row: &&ServerRow| context.has_profile || context.settings.addresses().contains(&&*row.address);
    let only = || {
        let is_complete = has_one_address || table.leader().is_some();
        table.only().filter(|_| context.has_profile && is_complete && !local::has_server(context))
    };
    let row = match named {
        Some(named) => table.find(named)?,
        None => local::server(context, &table).filter(is_given).or_else(only).ok_or_else(|| unnamed(&table.names()))?,
    };
    *context = table.reach(context, row, Route::Any)?;
    Ok(())
}

/// Replaces the name of a member by its ID. An ID or address that is not in the table is left for the leader to judge.
fn for_peer(context: &Context, peer: &mut PeerArgs) -> Result<(), Failure> {
    let is_named = peer.server.is_some();
    let table = if is_named { Some(Table::needed(context)?) } else { Table::fetch(context)? };
    if let Some(table) = table.filter(|table| is_named || table.has(peer.member())) {
        let row = table.find(peer.member())?;
        remark(context, is_named, "server", &row.name, &row.address);
        peer.id = Some(row.id.clone());
    }
    Ok(())
}

/// Gives `monitor` the ID of its server. Without a profile, the called server judges an unknown name.
fn for_monitor(context: &mut Context, args: &mut MonitorArgs) -> Result<(), Failure> {
    let Some(table) = Table::fetch(context)? else { return Ok(()) };
    let own = || local::server(context, &table).filter(|own| context.has_profile && own.alive);
    let row = match args.server.as_str() {
        "" => own().or_else(|| table.called()),
        named if table.has(named) || context.has_profile => Some(table.find(named)?),
        _ => None,
    };
    let Some(row) = row else { return Ok(()) };
    remark(context, false, "server", &row.name, &row.address);
    args.server.clone_from(&row.id);
    // The log of a server that is cut off from the others is available only at its own address.
    let mut addresses = context.settings.addresses();
    addresses.sort_by_key(|address| *address != row.address);
    context.settings.address = addresses.join(",");
    Ok(())
}
