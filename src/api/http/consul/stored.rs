//! Reads the files in which Consul's agent keeps a registered service or check. Each becomes the body that would register
//! it, and is read as that.

use serde_json::Value;

use crate::base::service::{NODE_MAINTENANCE, OUTPUT_BYTES_MAX, SERVICE_MAINTENANCE};
use crate::wire::body::registration::formats::registered_check_of;
use crate::wire::body::registration::{RegisteredCheck, Registration};

use super::check;
use super::registration::{self, Object, Parsed};

/// The contents of a file in `checks`.
pub(crate) enum StoredCheck {
    Check(Box<RegisteredCheck>),
    /// A maintenance, with its reason.
    Maintenance(String),
}

/// Reads a file in `services`. The checks have files of their own.
///
/// # Errors
/// The reason why the agent would refuse the registration.
pub(crate) fn stored_service(file: &Value) -> Parsed<Registration> {
    let mut fields = file["Service"].as_object().cloned().ok_or("its file has no service")?;
    let name = fields.remove("Service").unwrap_or_default();
    fields.insert("Name".to_owned(), name);
    fields.retain(|name, _| !["CreateIndex", "ModifyIndex"].contains(&name.as_str()));
    let token = file["Token"].as_str().unwrap_or_default().to_owned();
    Object::read(&fields.into(), "a service", registration::service).map(|it| Registration { token, ..it })
}

/// Reads a file in `checks`.
///
/// # Errors
/// The reason why the agent would refuse the check.
pub(crate) fn stored_check(file: &Value) -> Parsed<StoredCheck> {
    let text = |name: &str| file["Check"][name].as_str().unwrap_or_default();
    if text("CheckID") == NODE_MAINTENANCE || text("CheckID").starts_with(SERVICE_MAINTENANCE) {
        return Ok(StoredCheck::Maintenance(check::cut(text("Notes").to_owned(), OUTPUT_BYTES_MAX)));
    }
    let mut fields = file["ChkType"].as_object().cloned().ok_or("its file has no definition")?;
    // The status is that of the registration. Consul restores a check as critical.
    fields.retain(|name, _| !["Status", "ProxyHTTP", "ProxyGRPC"].contains(&name.as_str()));
    fields.extend(["CheckID", "Name", "Notes"].map(|name| (name.to_owned(), text(name).into())));
    let mut read = Object::read(&fields.into(), "a check", check::read)?;
    check::name_lone(text("ServiceID"), &mut read)?;
    read.shown_times = ["Interval", "Timeout"].map(|name| text(name).to_owned());
    Ok(StoredCheck::Check(Box::new(registered_check_of(&read))))
}
