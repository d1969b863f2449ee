//! The commands and flags of `holdfast tls`.

use std::net::IpAddr;
use std::path::PathBuf;

use clap::{ArgGroup, Args, Subcommand};

/// Days of a certificate at most: a century.
const DAYS_MAX: i64 = 36_500;

/// The subcommands of `holdfast tls`.
#[derive(Clone, Debug, PartialEq, Eq, Subcommand)]
pub(crate) enum TlsCommand {
    /// Create a certificate authority (CA): its certificate and its key
    #[command(after_help = "Example: holdfast tls ca --dir /root/holdfast-ca")]
    Ca(CaArgs),
    /// Create a certificate signed by a CA, and its key
    #[command(after_help = "\
Examples:
  holdfast tls cert --server --dns hf1.example.com --ip 10.0.0.1
  holdfast tls cert --relay --name web1
  holdfast tls cert --cli --name operator")]
    Cert(CertArgs),
    /// Create a list of revoked certificates, or add certificates to an existing list
    ///
    /// Name the list in tls.crl_file. A reload closes the connections of revoked certificates.
    #[command(after_help = "Example: holdfast tls crl --revoke server.pem --out /etc/holdfast/tls/crl.pem")]
    Crl(CrlArgs),
}

/// The options of a new CA.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct CaArgs {
    /// How many days the certificate is valid
    #[arg(long, value_name = "N", default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
    pub days: u32,
    /// Name of the CA
    #[arg(long, value_name = "TEXT", default_value = "holdfast authority")]
    pub name: String,
    /// Directory for ca.pem and ca-key.pem
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    /// Replace existing files; certificates signed by the old CA are not trusted with the new one
    #[arg(long)]
    pub force: bool,
}

/// The files of the CA that signs.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct Signer {
    /// Certificate of the CA, PEM [default: ca.pem in --dir]
    #[arg(long, value_name = "FILE")]
    pub ca: Option<PathBuf>,
    /// Key of the CA, PEM [default: ca-key.pem next to the certificate]
    #[arg(long, value_name = "FILE")]
    pub ca_key: Option<PathBuf>,
}

/// A certificate that is to be made.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
#[command(group = ArgGroup::new("role").required(true).args(["server", "client", "cli", "relay"]))]
pub(crate) struct CertArgs {
    /// For a server, with the name server.REGION.nomad
    #[arg(long)]
    pub server: bool,
    /// For a node's agent, with the name client.REGION.nomad
    #[arg(long)]
    pub client: bool,
    /// For people and programs that only make calls, with the name cli.REGION.nomad
    #[arg(long)]
    pub cli: bool,
    /// For a relay: one certificate to listen with, and STEM-client.pem to connect to servers with
    #[arg(long)]
    pub relay: bool,
    /// Additional DNS name; can be given more than once
    #[arg(long, value_name = "NAME")]
    pub dns: Vec<String>,
    /// Additional IP address; can be given more than once
    #[arg(long, value_name = "ADDRESS")]
    pub ip: Vec<IpAddr>,
    /// How many days the certificate is valid, at most until the CA expires
    #[arg(long, value_name = "N", default_value_t = 825, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
    pub days: u32,
    /// Name the files STEM.pem and STEM-key.pem [default: server, client, cli or relay]
    #[arg(long, value_name = "STEM")]
    pub name: Option<String>,
    /// Directory for the files
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    /// Replace existing files
    #[arg(long)]
    pub force: bool,
    /// The signing CA.
    #[command(flatten)]
    pub signer: Signer,
}

/// A revocation list that is to be made, or made longer.
#[derive(Clone, Debug, PartialEq, Eq, Args)]
pub(crate) struct CrlArgs {
    /// Certificate to revoke, signed by the CA, PEM; can be given more than once
    #[arg(long, value_name = "FILE")]
    pub revoke: Vec<PathBuf>,
    /// File of the list; certificates that are already on it stay on it
    #[arg(long, value_name = "FILE", default_value = "crl.pem")]
    pub out: PathBuf,
    /// Number of days until a newer list is due
    #[arg(long, value_name = "N", default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=DAYS_MAX))]
    pub days: u32,
    /// Directory of the CA's files
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub dir: PathBuf,
    /// The signing CA.
    #[command(flatten)]
    pub signer: Signer,
}
