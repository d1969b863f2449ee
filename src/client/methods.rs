//! The client's view of the method table: the calls that may be retried, and those that a session may stamp.

pub(super) use crate::wire::methods::{is_read, takes_stamp};

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;
    use crate::api::{self, Access};
    use crate::wire::methods::METHODS;

    #[test]
    fn client_and_server_method_tables_agree() {
        for name in api::method_names() {
            let method = api::method(name).unwrap_or_else(|_| panic!("{name}"));
            assert_eq!(is_read(name), method.access != Access::Write, "{name}");
            assert_eq!(takes_stamp(name), method.takes_stamp(), "{name}");
        }
        assert!(METHODS.iter().all(|method| api::method(method.name).is_ok()));
        assert!(takes_stamp("Later.Write") && !is_read("Later.Write"));
    }
}
