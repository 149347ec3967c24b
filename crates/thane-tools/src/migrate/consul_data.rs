//! `thane migrate consul-data`: copies the data of a running Consul into the cluster, and catches
//! up when it is run again.
//!
//! The command first reads everything from Consul. The [`Copier`] then handles one kind of data at
//! a time. It compares each item in Consul, in Thane and in the [ledger] of the previous run,
//! [decides](merge) what to write, and reads the result back.

mod acl;
mod catalog;
mod consul;
mod copier;
mod endpoint;
mod http;
mod keys;
mod ledger;
mod merge;
mod protection;
mod report;

use thane::access::{Kind, Level};
use thane_cli::connection::{connect, token};
use thane_cli::progress::Progress;
use thane_cli::signed_change::{DRY_RUN, OPERATOR_KEY, with_operator_key};
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use self::acl::{AclTarget, ConsulAcl};
use self::consul::Consul;
use self::copier::Copier;
use self::keys::KeyTarget;
use self::merge::Preference;

thane_term::flags! {
    ONLY: [String] = "only",
    PREFER: str = "prefer",
    OVERWRITE: bool = "overwrite",
    FORGET: bool = "forget",
    ALLOW_OPEN_AGENTS: bool = "allow-open-agents",
    ALLOW_ALL_CELLS: bool = "allow-all-cells",
    VERBOSE: bool = "verbose",
}

pub(super) fn flags() -> FlagSet {
    let flags = FlagSet::new(
        "migrate consul-data [flags]",
        "Copy keys, external services, queries and tokens from Consul",
        "Copies keys, external services and prepared queries from a running Consul into the \
         cluster, and verifies the copy.\n\
         With -operator-key, it also copies ACL policies and tokens with their secrets. Consul is \
         only read.\n\
         \n\
         Run it again to catch up with changes and deletions in Consul. Data that was changed only \
         in Thane is kept. If an\n\
         item was changed on both sides, or cannot be copied, the command copies the rest, lists \
         it, and exits with status 1.",
    );
    endpoint::with_consul(with_operator_key(flags))
        .flag(DRY_RUN, "Show what would change, and write nothing.")
        .flag(
            ONLY,
            "Copy only this kind of data: keys, services, queries or acl.",
        )
        .flag(
            PREFER,
            "The side that wins if an item was changed on both: consul or thane.",
        )
        .flag(
            OVERWRITE,
            "Like -prefer=consul, but also undo changes made only in Thane to items that Consul \
             has.",
        )
        .flag(
            FORGET,
            "Disregard earlier runs, in order to copy from a different Consul.",
        )
        .flag(
            ALLOW_OPEN_AGENTS,
            "Copy from a Consul with ACLs even if some agents do not enforce ACLs.",
        )
        .flag(
            ALLOW_ALL_CELLS,
            "Copy policies and tokens that Consul limits to some datacenters, although they then \
             apply in every cell.",
        )
        .flag(VERBOSE, "List every item that is written or kept.")
        .example("thane migrate consul-data -from=127.0.0.1:8500 -dry-run")
        .example(
            "thane migrate consul-data -from=127.0.0.1:8500 -token-file=consul.token \
                  -operator-key=operator.key",
        )
}

/// The kinds of data to copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part {
    Keys,
    Services,
    Queries,
    Acl,
}

impl Part {
    const ALL: [Self; 4] = [Self::Keys, Self::Services, Self::Queries, Self::Acl];

    const fn name(self) -> &'static str {
        match self {
            Self::Keys => "keys",
            Self::Services => "services",
            Self::Queries => "queries",
            Self::Acl => "acl",
        }
    }

    /// The access that the Consul token needs. Without it, Consul silently omits some of this data.
    const fn needs(self) -> &'static [(Kind, Level)] {
        match self {
            Self::Keys => &[(Kind::Key, Level::Read), (Kind::Session, Level::Read)],
            Self::Services => &[(Kind::Node, Level::Read), (Kind::Service, Level::Read)],
            Self::Queries => &[(Kind::Query, Level::Read), (Kind::Acl, Level::Write)],
            Self::Acl => &[(Kind::Acl, Level::Write)],
        }
    }

    fn selected(parsed: &Parsed) -> Result<Vec<Self>, Failure> {
        let has_key = !parsed[OPERATOR_KEY].is_empty();
        if parsed[ONLY].is_empty() {
            return Ok(Self::ALL
                .into_iter()
                .filter(|part| has_key || *part != Self::Acl)
                .collect());
        }
        parsed
            .comma_separated(ONLY)
            .map(
                |name| match Self::ALL.into_iter().find(|part| part.name() == name) {
                    Some(Self::Acl) if !has_key => {
                        Err(Failure::Usage("-only=acl requires -operator-key."))
                    }
                    part => part.ok_or(Failure::Usage(
                        "-only must be keys, services, queries or acl.",
                    )),
                },
            )
            .collect()
    }
}

fn preference(parsed: &Parsed) -> Result<Preference, Failure> {
    match (&parsed[PREFER], parsed[OVERWRITE]) {
        ("", false) => Ok(Preference::None),
        ("consul", false) => Ok(Preference::Consul),
        ("thane", false) => Ok(Preference::Thane),
        ("" | "consul", true) => Ok(Preference::Overwrite),
        ("thane", true) => Err(Failure::Usage(
            "-overwrite and -prefer=thane cannot be used together.",
        )),
        _ => Err(Failure::Usage("-prefer must be consul or thane.")),
    }
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    if !parsed.args().is_empty() {
        return Err(Failure::Usage(
            "This command takes no arguments. Give Consul's address with -from.",
        ));
    }
    let parts = Part::selected(parsed)?;
    let preference = preference(parsed)?;
    let has = |part| parts.contains(&part);
    let mut client = connect(parsed)?;
    let key_target = has(Part::Keys)
        .then(|| KeyTarget::served_by(&mut client))
        .transpose()?;
    let acl_target = has(Part::Acl).then(|| AclTarget::new(parsed)).transpose()?;

    let progress = Progress::start("Connecting to Consul");
    let mut consul = Consul::connect(parsed)?;
    consul.require(&parts)?;
    progress.note("Checking the agents");
    let exposure = consul
        .has_acls()
        .then(|| protection::check(&mut client, parsed[ALLOW_OPEN_AGENTS]))
        .transpose()?;
    let mut copier = Copier::new(client, &progress, preference, parsed[DRY_RUN]);
    progress.note("Reading keys from Consul");
    let keys = key_target
        .map(|target| Ok::<_, Failure>((target, target.fetch(&mut consul)?)))
        .transpose()?;
    progress.note("Reading the catalog from Consul");
    let nodes = has(Part::Services)
        .then(|| catalog::fetch_nodes(&mut consul))
        .transpose()?;
    let queries = has(Part::Queries)
        .then(|| catalog::fetch_queries(&mut consul))
        .transpose()?;
    progress.note("Reading policies and tokens from Consul");
    let acl = (has(Part::Acl) && consul.has_acls())
        .then(|| ConsulAcl::fetch(&mut consul))
        .transpose()?;
    if let Some(acl) = acl.as_ref().filter(|_| !parsed[ALLOW_ALL_CELLS]) {
        protection::check_scope(&mut copier.client, &acl.limited())?;
    }

    progress.note("Reading the record of earlier runs");
    copier.open_ledger(&consul.identity()?, parsed[FORGET])?;
    let key_index = keys.as_ref().map(|(_, keys)| keys.index);
    if let Some((target, keys)) = keys {
        copier.copy(&target, &keys.source)?;
    }
    if let Some(mut nodes) = nodes {
        nodes.note_missing_services(&mut copier.client)?;
        copier.copy(&catalog::NODES, &nodes.source)?;
    }
    if let Some(queries) = queries {
        copier.copy(&catalog::QUERIES, &queries)?;
    }
    if let (Some(target), Some(acl)) = (acl_target, acl) {
        target.copy(&mut copier, &acl, &token(parsed))?;
    }

    let mut report = copier.finish();
    report.notes.extend(exposure.flatten());
    report
        .notes
        .extend(consul.notes(has(Part::Acl), parsed[ONLY].is_empty()));
    // The copy is complete, so it does not matter if Consul has stopped in the meantime.
    if key_index.is_some_and(|copied| consul.key_index().is_ok_and(|now| now > copied)) {
        report.notes.push(
            "Keys have changed in Consul since they were read. Run this command again to catch up."
                .to_owned(),
        );
    }
    drop(progress);
    report.print(&consul.description(), parsed[VERBOSE], output)
}
