//! Erases the history of one variable or key, unless it has a version that the caller has not agreed to lose.

use crate::state::table::EntryPosition;
use crate::state::watch::KV_NAMESPACE;
use crate::state::{Applied, ApplyResult, State};
use crate::wire::class::with_status;

use super::{Content, Store};

impl State {
    /// Applies `HistoryEraseUpTo`.
    pub(in crate::state) fn erase_history_up_to(
        &mut self,
        at: EntryPosition,
        namespace: Option<&str>,
        path: &str,
        up_to: u64,
    ) -> Applied {
        let versions = match namespace {
            Some(namespace) => self.history(Store::Variables).versions(namespace, path),
            None => self.with_all_versions().history(Store::Keys).versions(KV_NAMESPACE, path),
        };
        if let Some(later) = versions.iter().rfind(|it| it.content != Content::Current && it.number > up_to) {
            let text = format!("nothing was erased: version {} has been replaced or deleted meanwhile", later.number);
            return Applied { result: ApplyResult::Refused(with_status(409, text)), ..Applied::default() };
        }
        match namespace {
            Some(namespace) => self.history.erase(at, namespace, path, false),
            None => self.erase_key_history(at, path, false),
        }
    }
}
