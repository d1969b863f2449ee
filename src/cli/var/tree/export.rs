//! `holdfast var export`: writes a tree of variables from the servers, which may be Nomad's, or from a snapshot file.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::path::Path;

use serde_json::json;

use crate::api::var::encryption::VariableCipher;
use crate::cli::args::ExportArgs;
use crate::cli::export_stream;
use crate::cli::input;
use crate::cli::private_file::PrivateFile;
use crate::cli::progress::Progress;
use crate::cli::var::DEFAULT_NAMESPACE;
use crate::cli::var::tree::calls::located;
use crate::cli::var::tree::calls::{Calls, overlapped};
use crate::cli::var::tree::format::{Checksum, NamespaceRecord, Record, VariableRecord};
use crate::cli::var::tree::{ALL_NAMESPACES, Tree, variables};
use crate::cli::{Context, Exit, Failure, output};
use crate::client::Error;
use crate::console::log_line;
use crate::edge::storage::wrapping::WrappingKeys;
use crate::edge::workers::snapshot_keys::SnapshotKeys;
use crate::state;
use crate::wire::archive;
use crate::wire::body::namespace::Namespace;
use crate::wire::body::query::QueryOptions;
use crate::wire::methods::{self};
use crate::wire::msgpack::Msg;

/// Number of variables that are read before they are written out, which limits the memory in use.
const WINDOW_VARIABLES: usize = 250;
/// Size from which the buffered lines are written, in bytes.
const BUFFER_BYTES: usize = 64 * 1024;

/// The destination of an export, and its counts so far.
struct Output<'a> {
    out: &'a mut dyn Write,
    file: Option<PrivateFile>,
    buffer: Vec<u8>,
    checksum: Checksum,
    progress: Option<Progress>,
    variables: u64,
    /// Number of variables that were left out because they have no items, as when a lock created them.
    without_items: u64,
}

impl Output<'_> {
    fn namespace(&mut self, one: &Namespace) {
        let (name, description, meta) = (one.name.clone(), one.description.clone(), one.meta.clone());
        let record = Record::Namespace(NamespaceRecord { name, description, meta: meta.unwrap_or_default() });
        self.checksum.write(&record, &mut self.buffer);
    }

    fn variable(&mut self, namespace: &str, path: &str, items: BTreeMap<String, String>) -> Result<(), Failure> {
        if items.is_empty() {
            self.without_items += 1;
            return Ok(());
        }
        let record = Record::Variable(VariableRecord { namespace: namespace.to_owned(), path: path.to_owned(), items });
        self.checksum.write(&record, &mut self.buffer);
        self.variables += 1;
        if let Some(progress) = &self.progress {
            progress.add(1);
        }
        if self.buffer.len() >= BUFFER_BYTES { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), Failure> {
        match &mut self.file {
            Some(file) => file.write_all(&self.buffer)?,
            None => self.out.write_all(&self.buffer)?,
        }
        self.buffer.clear();
        Ok(())
    }
}

/// Runs `var export`.
pub(in crate::cli::var) fn run(context: &Context, out: &mut dyn Write, args: &ExportArgs) -> Result<Exit, Failure> {
    let namespace = if args.namespace.is_empty() { DEFAULT_NAMESPACE } else { &args.namespace };
    let name = args.out.as_deref().filter(|name| name.as_os_str() != "-");
    check_output(name, args.snapshot.as_deref())?;
    let file = name.map(PrivateFile::create).transpose()?;
    // The line of progress would mix with an export on the terminal.
    let progress = (file.is_some() || !context.is_terminal).then(|| Progress::new(context, "Exporting"));
    progress.iter().for_each(|progress| progress.begin_variables("Exporting", None));
    let checksum = Checksum::new();
    let mut to = Output { out, file, buffer: Vec::new(), checksum, progress, variables: 0, without_items: 0 };
    let (tree, hint) = match &args.snapshot {
        Some(snapshot) => (from_snapshot(&mut to, snapshot, namespace, args)?, ""),
        None => (from_servers(&mut to, context, namespace, args)?, " that the token may list"),
    };
    to.progress = None;
    if to.variables == 0 {
        // A wrong prefix or token must not replace a backup with an empty one.
        let place = tree.describe(namespace);
        return Err(Failure::Other(format!("nothing was exported: there is no variable with items {place}{hint}")));
    }
    to.checksum.write_end(&mut to.buffer);
    to.flush()?;
    to.file.map(PrivateFile::keep).transpose()?;
    let left_out = match to.without_items {
        0 => String::new(),
        count => format!("; left out {} without items", variables(count)),
    };
    match name {
        Some(name) if context.json => {
            let value =
                json!({ "file": name.to_string_lossy(), "variables": to.variables, "without_items": to.without_items });
            output::json(to.out, &value)?;
        }
        Some(name) => writeln!(to.out, "Exported {} to {}{left_out}", variables(to.variables), name.display())?,
        None if context.shows_progress => log_line(&format!("exported {}{left_out}", variables(to.variables))),
        None => {}
    }
    Ok(Exit::Done)
}

/// Returns whether the value of `--namespace` selects the namespace `name`.
fn selects(namespace: &str, name: &str) -> bool {
    namespace == ALL_NAMESPACES || namespace == name
}

fn from_servers(to: &mut Output<'_>, context: &Context, namespace: &str, args: &ExportArgs) -> Result<Tree, Failure> {
    let calls = Calls::new(context);
    let tree = Tree { is_exact: args.exact, ..Tree::parse(&args.prefix, |prefix| calls.has_any(namespace, prefix))? };
    let known = calls.namespaces(if namespace == ALL_NAMESPACES { "" } else { namespace })?.unwrap_or_default();
    known.iter().filter(|one| selects(namespace, &one.name)).for_each(|one| to.namespace(one));
    let query = QueryOptions { namespace: namespace.to_owned(), prefix: tree.prefix.clone(), ..context.fresh_query() };
    let is_streamed = export_stream::read(context, methods::VariablesExport, &query, |part| {
        part.variables.into_iter().filter(|var| tree.contains(&var.path)).try_for_each(|var| {
            match var.error.is_empty() {
                true => to.variable(&var.namespace, &var.path, var.items),
                false => Err(located(Error::answered(var.error), "reading", &var.namespace, &var.path)),
            }
        })
    })?;
    if is_streamed {
        return Ok(tree);
    }
    // Nomad's servers and other sites give the variables only one by one.
    let index = || calls.index(namespace, &tree);
    let first_index = index()?;
    let mut names = match namespace {
        ALL_NAMESPACES => calls.namespaces_in_use(&tree, &known)?,
        one => BTreeSet::from([one.to_owned()]),
    };
    names.extend(known.into_iter().map(|one| one.name).filter(|name| selects(namespace, name)));
    for name in &names {
        calls.each_page(name, &tree, |page| {
            for window in page.chunks(WINDOW_VARIABLES) {
                // A variable that was removed since the listing is left out.
                for var in overlapped(window, |listed| calls.read(name, &listed.path))?.into_iter().flatten() {
                    to.variable(name, &var.path, var.items.unwrap_or_default())?;
                }
            }
            Ok(())
        })?;
    }
    if index()? != first_index {
        log_line("warning: variables were written meanwhile, so the export may have only a part of a transaction");
    }
    Ok(tree)
}

/// Refuses an `--out` that names the snapshot.
pub(in crate::cli) fn check_output(name: Option<&Path>, snapshot: Option<&Path>) -> Result<(), Failure> {
    let real = |file: Option<&Path>| file?.canonicalize().ok();
    match real(name).is_some_and(|name| real(snapshot) == Some(name)) {
        true => Err(Failure::Usage("--out would replace the snapshot: name another file".to_owned())),
        false => Ok(()),
    }
}

/// Reads a snapshot, and finds the keys that decrypt its values.
pub(in crate::cli) fn open_snapshot(
    file: &Path,
    keyring: Option<&Path>,
    wrapping_key: Option<&Path>,
) -> Result<(state::State, VariableCipher), Failure> {
    let wrapping = wrapping_key.map(WrappingKeys::read).transpose().map_err(Failure::Usage)?;
    let wrong = |why: String| Failure::in_file(file, why);
    let (meta, state) = {
        let mut bytes = Vec::new();
        let (meta, _) = archive::scan(input::open(file)?, |piece| bytes.extend_from_slice(piece))
            .map_err(|error| wrong(error.to_string()))?;
        (meta, state::snapshot::read(&bytes).map_err(|error| wrong(error.to_string()))?)
    };
    let keys = SnapshotKeys::find(&meta, keyring, &wrapping.unwrap_or_default());
    Ok((state, keys.and_then(|keys| keys.cipher()).map_err(Failure::Usage)?))
}

fn from_snapshot(to: &mut Output<'_>, file: &Path, namespace: &str, args: &ExportArgs) -> Result<Tree, Failure> {
    let (state, cipher) = open_snapshot(file, args.keyring.as_deref(), args.wrapping_key.as_deref())?;
    let wrong = |why: String| Failure::in_file(file, why);
    let selected = || state.vars_from("", "").filter(|var| selects(namespace, &var.namespace));
    let tree = Tree::parse(&args.prefix, |prefix| Ok(selected().any(|var| var.path.starts_with(prefix))))?;
    let tree = Tree { is_exact: args.exact, ..tree };
    state.namespaces_from("").filter(|one| selects(namespace, &one.name)).for_each(|one| to.namespace(one));
    for var in selected().filter(|var| tree.contains(&var.path)) {
        let unreadable =
            |why: String| wrong(output::clean(&format!("{} in namespace {}: {why}", var.path, var.namespace)));
        let items = match &var.encrypted {
            None => BTreeMap::new(),
            Some(encrypted) => {
                let plain =
                    cipher.open(&var.namespace, &var.path, encrypted).map_err(|why| unreadable(why.to_string()))?;
                BTreeMap::<String, String>::from_bytes(&plain).map_err(|why| unreadable(why.to_string()))?
            }
        };
        to.variable(&var.namespace, &var.path, items)?;
    }
    Ok(tree)
}
