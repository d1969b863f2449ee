//! The command-line client: hands the command line over to the layer `cli`.

use std::io;

use holdfast::internal::edge::sys::exit;

fn main() {
    holdfast::internal::cli::completion::answer(holdfast::internal::cli::completion::holdfast);
    let mut out = io::BufWriter::new(io::stdout().lock());
    let ended = holdfast::internal::cli::run(std::env::args_os(), &mut out, &mut io::stderr());
    drop(out);
    exit::at_once(ended.status())
}
