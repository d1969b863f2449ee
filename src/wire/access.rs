//! The access classes of methods.

/// The access class of a method, which decides the server that answers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Answered by the server that receives it, regardless of the leader (Status.Ping, Status.Members). If the call
    /// names another region, it is forwarded or refused, except for the methods with which clients find servers.
    Local,
    /// Like a read, but defaults to the server's own region (Status.Leader, Status.Peers).
    LocalRegion,
    /// Answered by the leader, or by any server if AllowStale is set.
    Read,
    /// Answered by the leader.
    Write,
    /// Answered by any server of the region, like a stale read (calls that are forwarded to a node).
    AnyServer,
}
