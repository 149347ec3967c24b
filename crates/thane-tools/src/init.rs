//! `thane init`: writes the files of a secured cluster, or adds hosts to such a directory.
//!
//! No host gets a root token, because the same file goes to many machines. Each file has the signed
//! record of the administrator's token instead, which holds only a hash of the secret.

mod cluster;
mod host;
mod next_steps;

use std::path::{self, Path};
use std::time::SystemTime;

use thane::topics::authority::VOTERS_MAX;
use thane_cli::init_directory::{ENV_FILE, KEY_FILE, render_env};
use thane_cli::signed_change::warn;
use thane_daemon::agent::seeds::EXEC;
use thane_term::format::for_terminal;
use thane_term::goflags::{Flag, FlagSet, Parsed};
use thane_term::hostport;
use thane_term::output::{CommandResult, Failure, Output};

use self::cluster::Cluster;
use self::host::{Host, Kind};
use crate::new_files::{self, Access, NewFile};

thane_term::flags! {
    VOTERS: [String] = "voters",
    SEEDS: [String] = "seeds",
    GROUP: [String] = "group",
    SHORT_LIVED: bool = "short-lived",
}

/// The group of machines that every cluster has.
const MEMBERS: &str = "member";

pub fn flags() -> FlagSet {
    FlagSet::new(
        "init [flags] DIRECTORY",
        "Write the configuration of a secured cluster",
        "Writes an operator key, a configuration file for each voter, member.toml for all other \
         machines, and env, which\n\
         sets up your shell as the administrator's. An agent with one of these files requires \
         identities, enforces ACLs,\n\
         persists its data, and serves HTTP and DNS on loopback.\n\
         \n\
         Run it again on the same directory to add voters or groups. It never overwrites a file, \
         and needs no agent.",
    )
    .flag(
        VOTERS,
        "Node names of the voters, as a,b,c. Without voters, there are no locks and no \
                     consistent keys.",
    )
    .flag(
        SEEDS,
        "Addresses to join, separated by commas. Defaults to the voters' names.",
    )
    .flag(
        GROUP,
        "Also write GROUP.toml: like member.toml, but with a separate join token.",
    )
    .flag(
        SHORT_LIVED,
        "Let agents forget the machines of these groups after a day's absence, as for autoscaling \
         groups.",
    )
    .example("thane init -voters=a,b,c prod")
    .example("thane init -voters=d -group=web prod")
    .example("thane init -group=workers -short-lived prod")
    .example("thane init -seeds=10.0.0.1,10.0.0.2 edge")
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let directory = match parsed.args() {
        [directory] if !directory.is_empty() => Path::new(directory),
        _ => return Err(Failure::Usage("Specify exactly one directory.")),
    };
    let wanted = wanted_hosts(parsed)?;
    let seeds = seeds(parsed)?;
    let existing = Cluster::read(directory)?;
    let present = existing.as_ref().map_or(&[][..], |cluster| &cluster.hosts);
    let hosts = host::missing(wanted, present)?;
    let groups = parsed.comma_separated(GROUP).map(str::trim);
    let short_lived: Vec<_> = groups.filter(|_| parsed[SHORT_LIVED]).collect();
    let is_new_host = |name: &&str| hosts.iter().any(|host| host.name == *name);
    if parsed[SHORT_LIVED] && (short_lived.is_empty() || !short_lived.iter().all(is_new_host)) {
        return Err(Failure::with_hint(
            "Nothing was written: -short-lived applies only to the new groups that -group names.",
            "For an existing group, run 'thane identity short-lived' with the token ID in its \
             file.",
        ));
    }
    if hosts.is_empty() {
        if existing.is_some_and(|cluster| !seeds.is_empty() && seeds != cluster.seeds) {
            return Err(Failure::with_hint(
                "Nothing was written: -seeds applies only to new files, and all of these files \
                 exist.",
                "To change the seeds, edit retry_join in the files.",
            ));
        }
        return Ok(output.line(
            "Nothing was written, because all of these files exist. To add hosts, use -voters or \
             -group.",
        )?);
    }
    let voters: Vec<_> = hosts
        .iter()
        .filter(|host| host.kind == Kind::Voter)
        .map(|host| host.name.clone())
        .collect();
    if voters.len() > VOTERS_MAX {
        let problem = format!(
            "{} voters are listed, but the maximum is {VOTERS_MAX}.",
            voters.len()
        );
        return Err(Failure::with_hint(
            problem,
            "Choose three or five. All other machines use member.toml.",
        ));
    }

    let mut files = Vec::new();
    let is_new = existing.is_none();
    let mut cluster = existing.map_or_else(|| found(directory, &mut files), Ok)?;
    let starts_raft = cluster.voters.is_empty() && !voters.is_empty();
    if starts_raft {
        cluster.voters.clone_from(&voters);
    }
    if !seeds.is_empty() {
        cluster.seeds = seeds;
    } else if cluster.seeds.is_empty() {
        cluster.seeds.clone_from(&voters);
    }
    let tokens = hosts.iter().map(|host| {
        cluster.key.join_token(
            &host
                .grant()?
                .short_lived(short_lived.contains(&&*host.name)),
            SystemTime::now(),
        )
    });
    let tokens = tokens
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| unsigned(&error))?;
    // In a running cluster, a new voter's name may belong to a member that is about to be promoted.
    // That name is reserved only when the voter joins. Changing the key space would hide the
    // existing keys.
    if is_new && starts_raft {
        cluster.reserve_voters(&tokens);
        "consistent".clone_into(&mut cluster.kv);
    }
    files.extend(
        hosts
            .iter()
            .zip(&tokens)
            .map(|(host, token)| secret(&host.file_name(), cluster.render(host, token))),
    );
    new_files::create(directory, &files)
        .map_err(|reason| Failure::with_hint(reason, "Nothing was written."))?;

    if starts_raft && voters.len() % 2 == 0 {
        warn(&format!(
            "{} voters tolerate no more failures than {}; use an odd number",
            voters.len(),
            voters.len() - 1
        ));
    }
    let text = next_steps::describe(directory, &files, &hosts, &cluster);
    Ok(text.lines().try_for_each(|line| output.line(line))?)
}

/// Creates a cluster without hosts, and adds the operator's files to `files`.
fn found(directory: &Path, files: &mut Vec<NewFile>) -> Result<Cluster, Failure> {
    let (cluster, admin_secret) = Cluster::generate().map_err(|error| unsigned(&error))?;
    let key_path = path::absolute(directory.join(KEY_FILE)).map_err(|error| {
        Failure::new(format!(
            "Cannot find the current directory: {}",
            hostport::error_text(&error)
        ))
    })?;
    let env = render_env(&admin_secret, &key_path);
    // These files come first, so that running the command again completes an interrupted run.
    files.extend([
        secret(KEY_FILE, cluster.key.to_secret_text()),
        secret(ENV_FILE, env),
    ]);
    Ok(cluster)
}

fn secret(name: &str, text: String) -> NewFile {
    NewFile {
        name: name.to_owned(),
        contents: text.into_bytes(),
        access: Access::Owner,
    }
}

fn unsigned(error: &thane::Error) -> Failure {
    Failure::new(format!("Error creating the cluster's secrets: {error}"))
}

/// Returns the voters and groups that the flags name, and the group [`MEMBERS`].
fn wanted_hosts(parsed: &Parsed) -> Result<Vec<Host>, Failure> {
    let named = |flag: Flag<[String]>, kind| {
        parsed
            .comma_separated(flag)
            .map(move |name| Host::new(name.trim(), kind))
    };
    let mut hosts = named(VOTERS, Kind::Voter)
        .chain(named(GROUP, Kind::Group))
        .collect::<Result<Vec<_>, _>>()?;
    let members = Host::new(MEMBERS, Kind::Group)?;
    if !hosts.contains(&members) {
        hosts.push(members);
    }
    Ok(hosts)
}

fn seeds(parsed: &Parsed) -> Result<Vec<String>, Failure> {
    let is_address = |seed: &str| {
        let seed = seed.strip_prefix("dnssrv+").unwrap_or(seed);
        hostport::split(seed).is_ok_and(|(host, port)| {
            !host.is_empty()
                && host
                    .chars()
                    .all(|c| c.is_ascii_alphanumeric() || ".-_:%".contains(c))
                && port.is_none_or(|port| hostport::port(port).is_ok())
        })
    };
    let mut seeds = Vec::new();
    for given in &parsed[SEEDS] {
        // A command may contain commas.
        if given
            .strip_prefix(EXEC)
            .is_some_and(|command| !command.trim().is_empty())
        {
            seeds.push(given.clone());
            continue;
        }
        for seed in given.split(',').map(str::trim) {
            if !is_address(seed) {
                return Err(Failure::with_hint(
                    format!("Invalid seed '{}'.", for_terminal(seed)),
                    "Write HOST, HOST:PORT, [IPV6]:PORT, dnssrv+NAME or exec=COMMAND.",
                ));
            }
            seeds.push(seed.to_owned());
        }
    }
    Ok(seeds)
}
