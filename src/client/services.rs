//! Typed calls for service discovery.

use crate::client::error::Error;
use crate::client::scope::{Caller, Scope, all_pages};
use crate::client::watch::Watch;
use crate::wire::body::query::{GenericRequest, QueryOptions};
use crate::wire::body::service::{
    ServiceByNameRequest, ServiceInstance, ServiceInstancesRequest, ServiceRegistration, ServiceSummary,
};
use crate::wire::methods;

/// The services of one namespace, accessed through a client or a session.
///
/// Any server answers these reads, so they work while the cluster has no leader. [`Services::instances`] and
/// [`Services::watch`] also work with Nomad servers.
///
/// ```no_run
/// use holdfast::client::{Client, Scope, Services, Settings};
///
/// let client = Client::new(Settings::new("127.0.0.1:4647"));
/// let services = Services::new(&client, Scope::default());
/// for service in services.list("")? {
///     println!("{} has {} healthy instances", service.service_name, service.listed);
/// }
/// for instances in services.watch("web") {
///     let backends: Vec<_> = instances?.into_iter().map(|one| (one.address, one.port)).collect();
///     println!("web is at {backends:?}");
/// }
/// # Ok::<(), holdfast::client::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Services<C: Caller> {
    caller: C,
    scope: Scope,
}

impl<C: Caller> Services<C> {
    /// Creates a handle that makes its calls through `caller`, with the region, namespace and token of `scope`.
    pub fn new(caller: &C, scope: Scope) -> Services<C> {
        Services { caller: caller.clone(), scope }
    }

    /// Lists the services whose name begins with `prefix`, with the numbers of their listed and unlisted instances.
    /// The namespace may be `*`.
    ///
    /// # Errors
    /// Returns the same errors as [`Caller::call`], and an error if the server returns the same page repeatedly.
    pub fn list(&self, prefix: &str) -> Result<Vec<ServiceSummary>, Error> {
        all_pages(&QueryOptions { prefix: prefix.to_owned(), ..self.scope.query() }, |query| {
            let reply = self.caller.invoke(methods::ServiceSummaries, &GenericRequest { query })?;
            Ok((reply.services, reply.meta.next_token))
        })
    }

    /// Returns the instances of the service `name` that can take traffic, in order of ID. An unknown service has none.
    ///
    /// # Errors
    /// Returns the same errors as [`Services::list`].
    pub fn instances(&self, name: &str) -> Result<Vec<ServiceRegistration>, Error> {
        all_pages(&self.scope.query(), |query| {
            let request = ServiceByNameRequest { service_name: name.to_owned(), choose: String::new(), query };
            let reply = self.caller.invoke(methods::ServiceGetService, &request)?;
            Ok((reply.services, reply.meta.next_token))
        })
    }

    /// Returns all instances of the service `name` with their health, including those that cannot take traffic. The
    /// namespace may be `*`. An empty name selects all services.
    ///
    /// # Errors
    /// Returns the same errors as [`Services::list`].
    pub fn health(&self, name: &str) -> Result<Vec<ServiceInstance>, Error> {
        self.select(name, "", &self.scope.query())
    }

    /// Returns the instances that match `query`, and that belong to the service and the node unless these are empty.
    pub(crate) fn select(&self, name: &str, node: &str, query: &QueryOptions) -> Result<Vec<ServiceInstance>, Error> {
        all_pages(query, |query| {
            let request = ServiceInstancesRequest { service_name: name.to_owned(), node_id: node.to_owned(), query };
            let reply = self.caller.invoke(methods::ServiceInstances, &request)?;
            Ok((reply.instances, reply.meta.next_token))
        })
    }

    /// Watches the service `name`. The iterator returns the instances that can take traffic, then the new list after
    /// each change.
    ///
    /// The watch ignores a server that lags behind. If the leader itself has a lower index, as in a cluster that was
    /// built anew, the watch continues from the leader's list within about 15 seconds.
    pub fn watch(&self, name: &str) -> Watch<Vec<ServiceRegistration>> {
        let (caller, name) = (self.caller.clone(), name.to_owned());
        let watch = Watch::new(self.scope.query(), self.caller.client(), move |query, limit| {
            let request = ServiceByNameRequest { service_name: name.clone(), choose: String::new(), query };
            let reply = caller.invoke_within(methods::ServiceGetService, &request, limit)?;
            Ok((reply.services, reply.meta.index))
        });
        watch.following_resets()
    }
}
