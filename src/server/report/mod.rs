//! Reports about this server for operators: health, statistics, top clients, the systemd status line and policy warnings.

pub(super) mod health;
pub(super) mod old_policies;
pub(super) mod stats;
pub(super) mod status;
pub(super) mod top;
