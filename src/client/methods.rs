//! The methods whose requests and replies are in [`wire::body`](crate::wire::body).
//!
//! ```no_run
//! use holdfast::client::{Client, Settings, methods};
//! use holdfast::wire::body::query::GenericRequest;
//!
//! let client = Client::new(Settings::new("10.0.0.1:4647"));
//! let members = client.invoke(methods::StatusMembers, &GenericRequest::default())?.members;
//! # Ok::<(), holdfast::client::Error>(())
//! ```
//!
//! A [`Session`](super::Session) has the same call through [`Caller`](super::Caller).

pub use crate::wire::methods::*;

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;
    use crate::api::{self, Access};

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
