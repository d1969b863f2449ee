//! The rig keeps a server's ports from other tests while the server is down.

use std::io::ErrorKind;
use std::net::{SocketAddr, TcpStream};

use socket2::{Domain, Socket, Type};

use crate::rig::Setup;

/// Asserts that `address` refuses connections and yet is taken. It must have had no connection that could linger.
#[track_caller]
fn assert_reserved(address: SocketAddr) {
    assert_eq!(TcpStream::connect(address).unwrap_err().kind(), ErrorKind::ConnectionRefused);
    let other = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    assert_eq!(other.bind(&address.into()).unwrap_err().kind(), ErrorKind::AddrInUse);
}

#[test]
fn ports_of_a_killed_daemon_stay_reserved_for_its_restart() {
    let setup = Setup::new("");
    let daemon = setup.start();
    let (rpc, http) = (daemon.rpc, daemon.http);
    drop(daemon);
    assert_reserved(rpc);
    assert_reserved(http);
    assert_eq!(setup.rpc(&rpc.to_string()).start().rpc, rpc);
}

#[cfg(feature = "postgres")]
#[test]
#[ignore = "needs PostgreSQL"]
fn port_of_a_halted_database_stays_reserved_for_its_restart() {
    let database = crate::rig::postgres::Postgres::start();
    database.halt();
    assert_reserved(([127, 0, 0, 1], database.port()).into());
    database.resume();
    assert_eq!(database.sql("SELECT 1"), "1");
}
