//! Disks, backups, restores and keys.

mod backup;
mod disk;
mod keys;
mod restores;
mod slow_disks;
mod space;
