//! The parameter `choose`, which selects instances by rendezvous hashing, with the hash of Nomad 2.0.5.

use ring::digest::{Context, SHA256};

use crate::api::answer::{HandlerError, coded};
use crate::wire::entry::service::InstanceSpec;

/// Maximum length of the parameter in bytes. The key is hashed once for each instance.
const CHOOSE_BYTES_MAX: usize = 1024;

/// A parsed parameter: the number of instances to select, and the caller's key.
pub(super) struct Choice<'a> {
    count: usize,
    key: &'a str,
}

impl<'a> Choice<'a> {
    /// Parses `N|KEY`. Returns `None` for the empty string.
    pub(super) fn parse(text: &'a str) -> Result<Option<Choice<'a>>, HandlerError> {
        if text.is_empty() {
            return Ok(None);
        }
        if text.len() > CHOOSE_BYTES_MAX {
            return Err(coded(
                400,
                format_args!("failed to choose services: choose has over {CHOOSE_BYTES_MAX} bytes"),
            ));
        }
        let parts = text.split_once('|').filter(|(_, key)| !key.is_empty());
        let choice = parts.and_then(|(count, key)| Some(Choice { count: count.parse().ok()?, key }));
        choice.map(Some).ok_or_else(|| {
            coded(400, "failed to choose services: Parameter for choose must be in form '<number>|<key>'")
        })
    }

    /// Keeps the rows whose instances have the smallest digests, smallest first.
    pub(super) fn apply<T>(&self, rows: &mut Vec<T>, spec: impl Fn(&T) -> &InstanceSpec) {
        rows.sort_by_cached_key(|row| digest(spec(row), "", self.key));
        rows.truncate(self.count);
    }
}

fn digest(spec: &InstanceSpec, alloc_id: &str, key: &str) -> [u8; 32] {
    let mut context = Context::new(&SHA256);
    context.update(&u64::from(spec.port).to_be_bytes());
    let head = [alloc_id, &*spec.name.id, &*spec.name.namespace, &*spec.address, &*spec.name.service];
    for part in head.into_iter().chain(spec.tags.iter().map(|tag| &**tag)).chain([key]) {
        context.update(part.as_bytes());
    }
    let mut bytes = [0; 32];
    bytes.copy_from_slice(context.finish().as_ref());
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::entry::service::InstanceName;

    #[test]
    fn the_order_is_that_of_nomad() {
        let spec = |id: &str| InstanceSpec {
            address: "127.0.0.1".into(),
            port: 36901,
            tags: vec!["p".into(), "q".into()],
            failure: None,
            name: InstanceName { namespace: "default".into(), service: "db".into(), id: id.into() },
        };
        for (key, expected) in [("k1", ["b", "c", "a"]), ("k2", ["a", "c", "b"]), ("k3", ["b", "a", "c"])] {
            let mut ids = ["a", "b", "c"];
            ids.sort_by_key(|id| digest(&spec(id), "x", key));
            assert_eq!(ids, expected, "{key}");
        }
    }
}
