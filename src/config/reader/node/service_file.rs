//! Reads a file of `node.services_dir`, which has the keys of one service at its top level.

use std::path::Path;

use toml::de::DeValue;

use super::{Reader, SERVICE, excess_of_checks};
use crate::base::service::{Definition, SERVICES_PER_NODE_MAX};
use crate::config::ConfigError;
use crate::config::node::NodeConfig;

impl NodeConfig {
    /// Adds the service that a file describes. A file without keys describes none.
    ///
    /// # Errors
    /// Every problem found, in line order.
    pub(crate) fn add_service_file(&mut self, path: &Path, text: &str) -> Result<(), Vec<ConfigError>> {
        let mut reader = Reader::new(&path.display().to_string());
        let Some((lines, table)) = reader.parse(text) else { return Err(reader.errors) };
        let Some(line) = table.keys().map(|key| lines.at(key.span().start)).min() else {
            self.unused_files.push(path.to_owned());
            return Ok(());
        };
        if let Some(header) = table.keys().find(|key| ["node", "service"].contains(&&**key.get_ref())) {
            let what = "the file describes one service: write name, port and its other keys without this header";
            reader.error(lines.at(header.span().start), header.get_ref(), what);
            return Err(reader.errors);
        }
        let service = reader.read_service(&|at| lines.at(at), line, &DeValue::Table(table));
        if let Some(service) = service.filter(|_| reader.errors.is_empty()) {
            let Some(conflict) = self.conflict_with(&service) else {
                self.services.push(service);
                self.service_files.push(path.to_owned());
                return Ok(());
            };
            reader.error(line, "", conflict);
        }
        // Keys are named as the file spells them.
        let prefix = format!("{SERVICE}.");
        for error in &mut reader.errors {
            (error.key, error.what) = (error.key.replace(&prefix, ""), error.what.replace(&prefix, ""));
        }
        reader.errors.sort_by_key(|error| error.line);
        Err(reader.errors)
    }

    /// Removes the services of TOML files, so that the directory can be read again.
    pub(crate) fn forget_service_files(&mut self) {
        self.services.truncate(self.services.len().saturating_sub(self.service_files.len()));
        self.service_files.clear();
        self.unused_files.clear();
    }

    /// Returns the reason why a service cannot be added, if any.
    fn conflict_with(&self, new: &Definition) -> Option<String> {
        if self.services.len() >= SERVICES_PER_NODE_MAX {
            return Some(format!("a node has at most {SERVICES_PER_NODE_MAX} services"));
        }
        if let Some(excess) = excess_of_checks(self.services.iter().chain([new])) {
            return Some(excess);
        }
        let from_end = self.services.iter().rev().position(|old| old.identity() == new.identity())?;
        let file = self.service_files.iter().nth_back(from_end);
        let other = file.map_or_else(|| self.place_of(SERVICE), |file| file.display().to_string());
        Some(format!("{} has the same namespace, name, address and port as a service of {other}", new.name))
    }
}
