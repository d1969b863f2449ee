//! Typed calls for variables and nodes.

use std::collections::BTreeMap;

use crate::client::body::Node;
use crate::client::error::{Class, Error};
use crate::client::scope::{Caller, Scope, all_pages};
use crate::client::watch::Watch;
use crate::wire::body::node_call::{NodeListItem, NodeListRequest, NodeSpecificRequest};
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::var::{Variable, VariableLock, VariableMetadata, VariablesApplyRequest, VariablesReadRequest};
use crate::wire::methods;
use crate::wire::msgpack::Msg;

/// The result of a write that the servers answered. A conflict is not an `Err`: match on the variants, or call
/// [`Written::done`] to turn a conflict into an error.
#[derive(Clone, Debug, PartialEq)]
#[must_use = "a conflict is no error, and nothing was written then"]
pub enum Written {
    /// The write was carried out at this index.
    Done(u64),
    /// The write was not carried out, because another write came first or a lock is held. Contains the existing
    /// variable, as far as the token may read it.
    Conflict(Option<Variable>),
}

impl Written {
    /// Returns the index of the write, or `None` if there was a conflict.
    pub fn index(&self) -> Option<u64> {
        match self {
            Written::Done(index) => Some(*index),
            Written::Conflict(_) => None,
        }
    }

    /// Returns the index of the write, and turns a conflict into an error.
    ///
    /// # Errors
    /// Returns an error of the class [`Class::Refused`] if there was a conflict.
    pub fn done(self) -> Result<u64, Error> {
        match self {
            Written::Done(index) => Ok(index),
            Written::Conflict(there) => {
                let index = there.map_or_else(String::new, |var| format!(", index {}", var.modify_index));
                let text =
                    format!("not written: another write came first, or a lock or a higher fence is there{index}");
                Err(Error::Answered { class: Class::Refused, text })
            }
        }
    }
}

/// The conditions that a variable must meet for a write. The default has no conditions.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Demands {
    /// The modify index that the variable must have, or 0 if the variable must not exist.
    pub index: Option<u64>,
    /// A fencing token. The servers refuse the write if the variable has already seen a higher one, and remember this
    /// one otherwise. 0 means none. See [`LockGuard::fence`](crate::client::LockGuard).
    pub fence: u64,
    /// The ID of the lock that the writer holds; empty for none.
    pub lock_id: String,
}

/// The variables of one namespace, accessed through a client or a session.
///
/// ```no_run
/// use std::collections::BTreeMap;
/// use holdfast::client::{Client, Scope, Settings, Variables};
///
/// let client = Client::new(Settings::new("10.0.0.1:4647"));
/// let vars = Variables::new(&client, Scope { token: "...".to_owned(), ..Scope::default() });
/// vars.put("app/db", BTreeMap::from([("user".to_owned(), "web".to_owned())]))?.done()?;
/// for change in vars.watch("app/db") {
///     println!("{:?}", change?.map(|var| var.items));
/// }
/// # Ok::<(), holdfast::client::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Variables<C: Caller> {
    pub(crate) caller: C,
    pub(crate) scope: Scope,
}

impl<C: Caller> Variables<C> {
    /// Creates a handle that makes its calls through `caller`, with the region, namespace and token of `scope`.
    pub fn new(caller: &C, scope: Scope) -> Variables<C> {
        Variables { caller: caller.clone(), scope }
    }

    /// Reads a variable from the leader. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`].
    pub fn get(&self, path: &str) -> Result<Option<Variable>, Error> {
        let request = VariablesReadRequest { path: path.to_owned(), query: self.scope.fresh() };
        let reply = self.caller.invoke(methods::VariablesRead, &request)?;
        Ok(reply.data)
    }

    /// Lists the variables whose path begins with `prefix`, without their items. The leader answers.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`], and an error if the server returns the same page repeatedly.
    pub fn list(&self, prefix: &str) -> Result<Vec<VariableMetadata>, Error> {
        all_pages(&QueryOptions { prefix: prefix.to_owned(), ..self.scope.fresh() }, |query| {
            let reply = self.caller.invoke(methods::VariablesList, &GenericRequest { query })?;
            Ok((reply.data, reply.meta.next_token))
        })
    }

    /// Writes a variable, whether it exists or not.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`].
    pub fn put(&self, path: &str, items: BTreeMap<String, String>) -> Result<Written, Error> {
        self.apply("set", self.variable(path, 0, Some(items)))
    }

    /// Writes a variable if it meets all conditions in `demands`.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`].
    pub fn put_when(&self, path: &str, demands: &Demands, items: BTreeMap<String, String>) -> Result<Written, Error> {
        let lock = (!demands.lock_id.is_empty())
            .then(|| VariableLock { id: demands.lock_id.clone(), ..VariableLock::default() });
        let var = Variable { lock, ..self.variable(path, demands.index.unwrap_or(0), Some(items)) };
        self.apply_fenced(if demands.index.is_some() { "cas" } else { "set" }, var, demands.fence)
    }

    /// Writes a variable if its modify index is `index`. An `index` of 0 means that the variable must not exist.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`].
    pub fn put_if(&self, path: &str, index: u64, items: BTreeMap<String, String>) -> Result<Written, Error> {
        self.apply("cas", self.variable(path, index, Some(items)))
    }

    /// Deletes a variable.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`].
    pub fn delete(&self, path: &str) -> Result<Written, Error> {
        self.apply("delete", self.variable(path, 0, None))
    }

    /// Deletes a variable if its modify index is `index`.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`].
    pub fn delete_if(&self, path: &str, index: u64) -> Result<Written, Error> {
        self.apply("delete-cas", self.variable(path, index, None))
    }

    /// Watches a variable. The iterator returns its current state, then its new state after each change. The state is
    /// `None` while the variable does not exist.
    pub fn watch(&self, path: &str) -> Watch<Option<Variable>> {
        let (caller, path) = (self.caller.clone(), path.to_owned());
        Watch::new(self.scope.query(), self.caller.client(), move |query, limit| {
            let request = VariablesReadRequest { path: path.clone(), query };
            let reply = caller.invoke_within(methods::VariablesRead, &request, limit)?;
            Ok((reply.data, reply.meta.index))
        })
    }

    /// Watches the list of variables whose path begins with `prefix`. The iterator returns the current list, then the
    /// new list after each change.
    pub fn watch_list(&self, prefix: &str) -> Watch<Vec<VariableMetadata>> {
        let caller = self.caller.clone();
        let query = QueryOptions { prefix: prefix.to_owned(), ..self.scope.query() };
        Watch::new(query, self.caller.client(), move |query, limit| {
            let reply = caller.invoke_within(methods::VariablesList, &GenericRequest { query }, limit)?;
            Ok((reply.data, reply.meta.index))
        })
    }

    fn variable(&self, path: &str, modify_index: u64, items: Option<BTreeMap<String, String>>) -> Variable {
        let (namespace, path) = (self.scope.namespace.clone(), path.to_owned());
        Variable { namespace, path, modify_index, items, ..Variable::default() }
    }

    fn apply(&self, op: &str, var: Variable) -> Result<Written, Error> {
        self.apply_fenced(op, var, 0)
    }

    fn apply_fenced(&self, op: &str, var: Variable, fence: u64) -> Result<Written, Error> {
        let request = VariablesApplyRequest {
            op: op.to_owned(),
            var: Some(var),
            fence,
            write: self.scope.write(),
            ..VariablesApplyRequest::default()
        };
        let reply = self.caller.invoke(methods::VariablesApply, &request)?;
        Ok(match reply.result.as_str() {
            "ok" => Written::Done(reply.meta.index),
            _ => Written::Conflict(reply.conflict),
        })
    }
}

/// The nodes of a region, accessed through a client or a session.
#[derive(Clone, Debug)]
pub struct Nodes<C: Caller> {
    caller: C,
    scope: Scope,
}

impl<C: Caller> Nodes<C> {
    /// Creates a handle that makes its calls through `caller`, with the region and token of `scope`.
    pub fn new(caller: &C, scope: Scope) -> Nodes<C> {
        Nodes { caller: caller.clone(), scope }
    }

    /// Lists all nodes, as the server that answers knows them.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`].
    pub fn list(&self) -> Result<Vec<NodeListItem>, Error> {
        let reply = self
            .caller
            .invoke(methods::NodeList, &NodeListRequest { query: self.scope.query(), ..Default::default() })?;
        Ok(reply.nodes)
    }

    /// Reads the node with the full ID `id`. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`].
    pub fn read(&self, id: &str) -> Result<Option<Node>, Error> {
        let (node_id, query) = (id.to_owned(), self.scope.query());
        let request = NodeSpecificRequest { node_id, secret_id: String::new(), query };
        let reply = self.caller.invoke(methods::NodeGetNode, &request)?;
        if reply.node.is_nil() {
            return Ok(None);
        }
        Node::from_bytes(&reply.node.0).map(Some).map_err(|error| Error::Malformed(error.to_string()))
    }

    /// Watches the list of nodes. The iterator returns the current list, then the new list after each change.
    pub fn watch(&self) -> Watch<Vec<NodeListItem>> {
        let caller = self.caller.clone();
        Watch::new(self.scope.query(), self.caller.client(), move |query, limit| {
            let reply =
                caller.invoke_within(methods::NodeList, &NodeListRequest { query, ..Default::default() }, limit)?;
            Ok((reply.nodes, reply.meta.index))
        })
    }
}
