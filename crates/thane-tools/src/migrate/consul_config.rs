//! `thane migrate consul-config`.

use std::fmt::Write as _;
use std::path::PathBuf;

use serde::Serialize;
use thane_cli::encoding::{Format, as_json, with_format};
use thane_cli::signed_change::DRY_RUN;
use thane_config::document::folder::{self, FILE_BYTES_MAX};
use thane_daemon::agent::home;
use thane_term::format::wrap;
use thane_term::goflags::{Flag, FlagSet, Parsed};
use thane_term::hostport::error_text;
use thane_term::output::{CommandResult, Failure, Output};
use thane_term::terminal;
use thane_wire::text;

use crate::consul_config::{Destination, Migration, Options, Outcome, Report, translate};

thane_term::flags! {
    OUT: str = "out",
    ACCEPT: [String] = "accept",
    VOTERS: [String] = "voters",
    DATA_DIR: str = "data-dir",
    RETRY_JOIN: [String] = "retry-join",
    GOSSIP_PORT: i64 = "gossip-port",
    BIND: str = "bind",
    ADVERTISE: str = "advertise",
    CLIENT_ADDR: str = "client-addr",
    ENCRYPT_FILE: str = "encrypt-file",
    TOKEN_FILE: str = "token-file",
    CERT_FILE: str = "cert-file",
    KEY_FILE: str = "key-file",
    JOIN_TOKEN_FILE: str = "join-token-file",
    ACL: bool = "acl",
    OPERATOR_PUBLIC_KEY: [String] = "operator-public-key",
    ACL_ANONYMOUS_POLICY: str = "acl-anonymous-policy",
    ACL_DNS_POLICY: str = "acl-dns-policy",
}

pub(super) fn flags() -> FlagSet {
    with_format(FlagSet::new(
        "migrate consul-config -out=DIR [flags] PATH...",
        "Translate a Consul agent's configuration",
        "Translates a Consul agent's files and directories, in JSON or HCL, into a directory for \
         'thane agent -config-dir'. Run it on each host, with the paths in the order in which \
         Consul gets them. It reports every setting as translated, not needed or unsupported. If \
         the result would be less protected than the original, or the files lack something, it \
         names the flag to pass and writes nothing. It never overwrites a file.",
    ))
    .flag(OUT, "Directory to write to. It is created if necessary.")
    .flag(DRY_RUN, "Print the report, and write nothing.")
    .flag(
        ACCEPT,
        "Consul setting whose protection may be lost, as named in the report.",
    )
    .section("Cluster")
    .flag(
        VOTERS,
        "Node names of all Consul servers, as a,b,c. They become the Raft voters.",
    )
    .flag(
        DATA_DIR,
        "Thane's data directory. Defaults to a directory next to Consul's.",
    )
    .flag(
        RETRY_JOIN,
        "Seed to use in place of Consul's seeds, as an address or exec=COMMAND.",
    )
    .section("Addresses")
    .flag(
        GOSSIP_PORT,
        "Gossip port, if not Consul's. Set it to run Thane and Consul side by side.",
    )
    .flag(
        BIND,
        "IP address, interface or network for gossip, in place of bind_addr.",
    )
    .flag(
        ADVERTISE,
        "IP address, interface or network to advertise, in place of advertise_addr.",
    )
    .flag(
        CLIENT_ADDR,
        "Addresses for HTTP and DNS, separated by spaces, in place of client_addr and addresses.",
    )
    .section("Security")
    .flag(
        ENCRYPT_FILE,
        "File with the gossip key, in place of Consul's.",
    )
    .flag(TOKEN_FILE, "File with the agent's root token, rpc_auth.")
    .flag(CERT_FILE, "Certificate for HTTPS, in place of Consul's.")
    .flag(KEY_FILE, "Private key for HTTPS, in place of Consul's.")
    .flag(
        JOIN_TOKEN_FILE,
        "This host's token from 'thane identity token', in place of Consul's agent certificate.",
    )
    .flag(
        ACL,
        "Whether Consul's servers enforce ACLs. A client whose files do not show that needs -acl \
         or -acl=false.",
    )
    .flag(
        OPERATOR_PUBLIC_KEY,
        "Public key from 'thane operator keygen'. ACLs and join tokens require one.",
    )
    .flag(
        ACL_ANONYMOUS_POLICY,
        "Policy for requests without a token, in place of Consul's default token.",
    )
    .flag(
        ACL_DNS_POLICY,
        "Policy that decides what DNS serves. 'discovery' serves everything.",
    )
    .example("thane migrate consul-config -out=/etc/thane.d /etc/consul.d")
    .example(
        "thane migrate consul-config -dry-run -voters=s1,s2,s3 -gossip-port=7946 /etc/consul.d",
    )
}

/// The JSON form of the result.
#[derive(Serialize)]
struct Document<'a> {
    #[serde(flatten)]
    report: &'a Report,
    written: &'a [String],
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let is_dry_run = parsed[DRY_RUN];
    if parsed.args().is_empty() {
        return Err(Failure::Usage(
            "Specify at least one of Consul's files or directories.",
        ));
    }
    let paths = parsed
        .args()
        .iter()
        .map(|path| expand(path))
        .collect::<Result<Vec<_>, _>>()?;
    let destination = match &parsed[OUT] {
        "" if is_dry_run => Destination::none(),
        "" => {
            return Err(Failure::Usage(
                "Specify the directory to write to with -out, or pass -dry-run.",
            ));
        }
        out => Destination::open(expand(out)?).map_err(|error| {
            Failure::new(format!("Cannot use -out={out}: {}", error_text(&error)))
        })?,
    };
    let Migration { files, report } = translate(&paths, &options(parsed)?, &destination)
        .map_err(|invalid| Failure::with_hint(invalid, "Nothing was written."))?;
    let mut written = Vec::new();
    if report.problems.is_empty() && !is_dry_run {
        destination
            .write(&files)
            .map_err(|reason| Failure::with_hint(reason, "Nothing was written."))?;
        written.extend(
            files
                .iter()
                .map(|file| destination.path_of(file).display().to_string()),
        );
    }
    output.line(&match format {
        Format::Text => as_text(&report, &written),
        Format::Json => as_json(&Document {
            report: &report,
            written: &written,
        })?,
    })?;
    match report.problems.len() {
        0 => Ok(()),
        1 => Err(Failure::Aside("1 problem: nothing was written.".to_owned())),
        count => Err(Failure::Aside(format!(
            "{count} problems: nothing was written."
        ))),
    }
}

fn options(parsed: &Parsed) -> Result<Options, Failure> {
    let text = |flag| parsed.non_empty(flag).map(str::to_owned);
    let names = |flag: Flag<[String]>| {
        let names = parsed.comma_separated(flag);
        names
            .map(str::trim)
            .filter(|name| !name.is_empty())
            .map(str::to_owned)
            .collect()
    };
    let port = u16::try_from(parsed[GOSSIP_PORT])
        .ok()
        .filter(|port| *port > 0);
    if parsed.is_set(GOSSIP_PORT) && port.is_none() {
        return Err(Failure::Usage("-gossip-port must be from 1 to 65535."));
    }
    Ok(Options {
        voters: names(VOTERS),
        data_dir: absolute(parsed, DATA_DIR)?,
        bind: text(BIND),
        advertise: text(ADVERTISE),
        client_addr: text(CLIENT_ADDR),
        gossip_port: port,
        retry_join: parsed[RETRY_JOIN].to_vec(),
        gossip_key: secret(parsed, ENCRYPT_FILE)?,
        root_token: secret(parsed, TOKEN_FILE)?,
        cert_file: absolute(parsed, CERT_FILE)?,
        key_file: absolute(parsed, KEY_FILE)?,
        join_token_file: absolute(parsed, JOIN_TOKEN_FILE)?,
        acl: parsed.given(ACL).copied(),
        operator_public_keys: names(OPERATOR_PUBLIC_KEY),
        acl_anonymous_policy: text(ACL_ANONYMOUS_POLICY),
        acl_dns_policy: text(ACL_DNS_POLICY),
        accept: names(ACCEPT),
    })
}

fn expand(path: &str) -> Result<PathBuf, Failure> {
    home::expand(path).map_err(Failure::new)
}

/// Returns a flag's value as an absolute path, so that it does not depend on the agent's working
/// directory.
fn absolute(parsed: &Parsed, flag: Flag<str>) -> Result<Option<String>, Failure> {
    if !parsed.is_set(flag) {
        return Ok(None);
    }
    let path = std::path::absolute(expand(&parsed[flag])?);
    path.map(|path| Some(path.display().to_string()))
        .map_err(|error| Failure::new(format!("Invalid -{flag}: {error}")))
}

/// Reads the file that a flag names. An empty file is an error, because it would silently turn the
/// protection off.
fn secret(parsed: &Parsed, flag: Flag<str>) -> Result<Option<String>, Failure> {
    let Some(path) = parsed.given(flag) else {
        return Ok(None);
    };
    let unusable = |reason: String| Failure::new(format!("Cannot use -{flag}={path}: {reason}"));
    let bytes = folder::contents(&expand(path)?, FILE_BYTES_MAX)
        .map_err(|error| unusable(error_text(&error)))?;
    match text::decode(&bytes)
        .map_err(|error| unusable(error.to_string()))?
        .trim()
    {
        "" => Err(unusable("the file is empty".to_owned())),
        secret if secret.contains('\n') => {
            Err(unusable("the file has more than one line".to_owned()))
        }
        secret => Ok(Some(secret.to_owned())),
    }
}

fn as_text(report: &Report, written: &[String]) -> String {
    /// Maximum width of the name column. A longer name shifts only its own note to the right.
    const NAME_COLUMNS_MAX: usize = 36;
    let width = terminal::stdout_columns().unwrap_or(usize::MAX);
    let mut text = String::new();
    let names = report
        .settings
        .iter()
        .map(|row| row.setting.len())
        .max()
        .unwrap_or(0)
        .min(NAME_COLUMNS_MAX);
    for rows in report.settings.chunk_by(|a, b| a.outcome == b.outcome) {
        text.push_str(match rows[0].outcome {
            Outcome::Translated => "Translated:\n",
            Outcome::NotNeeded => "Not needed:\n",
            Outcome::Unsupported => "Unsupported:\n",
        });
        for row in rows {
            let line = format!("  {:names$}  {}", row.setting, row.note);
            // Writing to a string cannot fail.
            _ = writeln!(text, "{}", wrap(&line, width, names + 4));
        }
        text.push('\n');
    }
    for (heading, messages) in [
        ("Warnings:\n", &report.warnings),
        ("Problems:\n", &report.problems),
    ] {
        if !messages.is_empty() {
            text.push_str(heading);
            text.extend(
                messages
                    .iter()
                    .map(|message| wrap(&format!("  * {message}"), width, 4) + "\n"),
            );
            text.push('\n');
        }
    }
    if !written.is_empty() {
        _ = write!(text, "Wrote {}.", written.join(", "));
    } else if report.problems.is_empty() {
        text.push_str("This was a dry run, so nothing was written.");
    }
    text.trim_end().to_owned()
}
