//! `thane services`: lists the cluster's services, and manages an agent's services.

mod registration;
pub mod run;
mod survival;

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use serde_json::{Value, json};
use thane_services::definition::Problem;
use thane_services::definition::files::read_contents;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::hostport;
use thane_term::output::{CommandResult, Failure, Output};
use thane_term::terminal::Style;
use thane_wire::rpc::{
    DeregisterService, ListServices, MaintainService, RegisterServices, ServiceEntry,
};

use super::connection::{call, call_on, connect_as_host, with_connection};
use super::encoding::{Format, with_format};

thane_term::flags! {
    pub(super) NAME: str = "name",
    pub(super) ID: str = "id",
    ADDRESS: str = "address",
    pub(super) PORT: i64 = "port",
    TAG: [String] = "tag",
    META: [String] = "meta",
    CHECK_HTTP: str = "check-http",
    CHECK_TCP: str = "check-tcp",
    CHECK_INTERVAL: str = "check-interval",
    CHECK_TTL: str = "check-ttl",
    DISABLE: bool = "disable",
    REASON: str = "reason",
}

pub fn flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "services [flags] [COMMAND]",
        "List, register and deregister services",
        "Each agent registers the services on its machine, and every agent has the full catalog. \
         Without a subcommand,\n\
         this lists the services. Use 'thane checks' to see why a service is unhealthy.",
    )))
    .example(
        "thane services register -name=web -port=8080 -check-http=http://127.0.0.1:8080/health",
    )
}

pub fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    if parsed.args().is_empty() {
        list(parsed, output)
    } else {
        Err(Failure::NothingToDo)
    }
}

// ---- listing ----

pub fn list_flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "services list [flags]",
        "List the services",
        "Lists the cluster's services by name, with the number of instances that pass all checks.",
    )))
}

pub fn list(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let format = Format::of(parsed)?;
    let entries = call_on(
        connect_as_host(parsed)?,
        "listing services",
        &ListServices::default(),
    )?;
    let mut services: BTreeMap<&str, Summary<'_>> = BTreeMap::new();
    for entry in &entries {
        services.entry(&entry.name).or_default().add(entry);
    }
    let services: Vec<_> = services.into_values().collect();
    if format == Format::Json {
        return output.json(&services);
    }
    let rows: Vec<_> = services
        .iter()
        .map(|summary| {
            let tags: Vec<_> = summary.tags.iter().copied().collect();
            [
                summary.name.to_owned(),
                format!("{} of {} passing", summary.passing, summary.instances),
                tags.join(","),
            ]
        })
        .collect();
    Ok(output.plain_table(&rows, 2)?)
}

/// A service with the number of its instances in each state.
#[derive(Default, Serialize)]
struct Summary<'a> {
    name: &'a str,
    instances: usize,
    passing: usize,
    warning: usize,
    critical: usize,
    tags: BTreeSet<&'a str>,
}

impl<'a> Summary<'a> {
    fn add(&mut self, entry: &'a ServiceEntry) {
        self.name = &entry.name;
        self.instances += 1;
        let state = match entry.health.as_str() {
            "passing" => &mut self.passing,
            "warning" => &mut self.warning,
            _ => &mut self.critical,
        };
        *state += 1;
        self.tags.extend(entry.tags.iter().map(String::as_str));
    }
}

pub fn show_flags() -> FlagSet {
    with_format(with_connection(FlagSet::new(
        "services show [flags] NAME",
        "Show the instances of a service",
        "Shows the node, ID, address, health and tags of each instance of a service.",
    )))
    .mixed()
}

/// The indexes of the health column and of the tags column, which may be long.
const HEALTH: usize = 3;
const TAGS: usize = 4;

pub fn show(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [name] = parsed.args() else {
        return Err(Failure::Usage("Specify exactly one service name."));
    };
    let format = Format::of(parsed)?;
    let entries = call_on(
        connect_as_host(parsed)?,
        "listing services",
        &ListServices { name: name.clone() },
    )?;
    if entries.is_empty() {
        let message = format!("There is no service '{name}'.");
        return Err(Failure::with_hint(
            message,
            "Run 'thane services' to list the services.",
        ));
    }
    if format == Format::Json {
        let entries: Vec<_> = entries.iter().map(Entry::of).collect();
        return output.json(&entries);
    }
    let rows: Vec<_> = entries
        .iter()
        .map(|instance| {
            let address = if instance.port == 0 {
                instance.address.clone()
            } else {
                hostport::join(&instance.address, instance.port)
            };
            [
                instance.node.clone(),
                instance.id.clone(),
                address,
                instance.health.clone(),
                instance.tags.join(","),
            ]
        })
        .collect();
    Ok(output.table(&rows, TAGS, |column, cell| {
        if column == HEALTH {
            Style::of_health(cell)
        } else {
            None
        }
    })?)
}

/// An instance in JSON output.
#[derive(Serialize)]
pub(super) struct Entry<'a> {
    name: &'a str,
    id: &'a str,
    node: &'a str,
    address: &'a str,
    port: i64,
    health: &'a str,
    tags: &'a [String],
    meta: &'a BTreeMap<String, String>,
}

impl<'a> Entry<'a> {
    pub(super) fn of(entry: &'a ServiceEntry) -> Self {
        let ServiceEntry {
            name,
            id,
            node,
            address,
            port,
            health,
            tags,
            meta,
        } = entry;
        Self {
            name,
            id,
            node,
            address,
            port: *port,
            health,
            tags,
            meta,
        }
    }
}

// ---- changing ----

/// Adds the flags that describe a service.
pub(super) fn with_definition(flags: FlagSet) -> FlagSet {
    flags
        .flag(NAME, "Name of the service.")
        .flag(
            ADDRESS,
            "Address of the service. Defaults to the node's address.",
        )
        .flag(PORT, "Port of the service.")
        .flag(TAG, "Tag of the service. Can be repeated.")
        .flag(META, "Metadata as KEY=VALUE. Can be repeated.")
        .flag(
            CHECK_HTTP,
            "URL that responds with 2xx while the service is healthy.",
        )
        .flag(
            CHECK_TCP,
            "HOST:PORT that accepts connections while the service is healthy.",
        )
        .flag_or(CHECK_INTERVAL, "10s", "Interval between checks.")
}

pub fn register_flags() -> FlagSet {
    with_definition(with_connection(FlagSet::new(
        "services register [flags] [FILE...]",
        "Register a service with an agent",
        "Registers the services in definition files, or a single service described by flags. The \
         agent keeps them until\n\
         they are deregistered. They survive a restart if the agent has a -data-dir.",
    )))
    .mixed()
    .flag(ID, "ID of the service on this agent. Defaults to the name.")
    .flag(
        CHECK_TTL,
        "How long the service stays healthy after each heartbeat that it sends over HTTP.",
    )
    .example(
        "thane services register -name=web -port=8080 -check-http=http://127.0.0.1:8080/health",
    )
    .example("thane services register web.hcl")
}

/// The file name under which a definition from flags is sent. Its extension selects the format.
const FLAGS_FILE: &str = "flags.json";

pub fn register(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let files = parsed.args();
    let ttl_check = parsed.non_empty(CHECK_TTL).map(|ttl| json!({ "ttl": ttl }));
    let given = described(parsed, ttl_check)?.map(|service| json!({ "service": service }));
    let mut requests = Vec::new();
    match (&given, files) {
        (Some(_), [_, ..]) => {
            return Err(Failure::Usage(
                "Specify either definition files or -name with other flags, not both.",
            ));
        }
        (None, []) => return Err(Failure::Usage("Specify -name or definition files.")),
        (Some(service), []) => {
            let text = service.to_string().into_bytes();
            // The agent's error would refer to positions in a generated file that the user has
            // never seen.
            if let Err(problems) = read_contents(FLAGS_FILE, &text) {
                return Err(Failure::new(
                    problems
                        .iter()
                        .map(flag_problem)
                        .collect::<Vec<_>>()
                        .join("\n"),
                ));
            }
            requests.push(RegisterServices {
                file: FLAGS_FILE.to_owned(),
                text,
            });
        }
        (None, files) => {
            for file in files {
                let text = std::fs::read(file)
                    .map_err(|error| Failure::new(format!("Error reading {file}: {error}")))?;
                requests.push(RegisterServices {
                    file: file.clone(),
                    text,
                });
            }
        }
    }
    for request in &requests {
        for id in call(parsed, "registering services", request)? {
            output.line(&format!("Registered service '{id}'."))?;
        }
    }
    Ok(())
}

/// Describes a problem in the definition from [`described`] in terms of flags.
fn flag_problem(problem: &Problem) -> String {
    let (path, reason) = problem.text.split_once(": ").unwrap_or(("", &problem.text));
    match path.rsplit_once('.').map(|(_, key)| key) {
        Some(key @ ("ttl" | "interval")) => format!("Invalid -check-{key}: {reason}"),
        Some(key @ ("name" | "id" | "address" | "port")) => format!("Invalid -{key}: {reason}"),
        _ => format!("Invalid service: {reason}"),
    }
}

/// Builds a definition from the flags. Returns `None` if no name was given.
pub(super) fn described(
    parsed: &Parsed,
    ttl_check: Option<Value>,
) -> Result<Option<Value>, Failure> {
    let Some(name) = parsed.non_empty(NAME) else {
        return Ok(None);
    };
    if u16::try_from(parsed[PORT]).is_err() {
        return Err(Failure::Usage("Specify a -port from 0 to 65535."));
    }
    if parsed.is_set(CHECK_INTERVAL)
        && parsed
            .non_empty(CHECK_HTTP)
            .or(parsed.non_empty(CHECK_TCP))
            .is_none()
    {
        return Err(Failure::Usage(
            "Specify -check-http or -check-tcp with -check-interval.",
        ));
    }
    let meta = parsed
        .tags(META)
        .map_err(|invalid| Failure::with_hint(invalid, "Write -meta KEY=VALUE."))?;
    let mut service =
        json!({ "name": name, "port": parsed[PORT], "tags": &parsed[TAG], "meta": meta });
    for flag in [ID, ADDRESS] {
        if let Some(text) = parsed.non_empty(flag) {
            service[flag.name] = text.into();
        }
    }
    let interval = &parsed[CHECK_INTERVAL];
    let checks = [
        parsed
            .non_empty(CHECK_HTTP)
            .map(|url| json!({ "http": url, "interval": interval })),
        parsed
            .non_empty(CHECK_TCP)
            .map(|address| json!({ "tcp": address, "interval": interval })),
        ttl_check,
    ];
    service["checks"] = checks.into_iter().flatten().collect();
    Ok(Some(service))
}

pub fn deregister_flags() -> FlagSet {
    with_connection(FlagSet::new(
        "services deregister [flags] ID",
        "Remove a service from an agent",
        "Removes a service and its checks from the agent where it is registered.",
    ))
    .mixed()
}

pub fn deregister(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [id] = parsed.args() else {
        let usage = "Specify exactly one service ID. List the IDs with 'thane services show NAME'.";
        return Err(Failure::Usage(usage));
    };
    call(
        parsed,
        "removing the service",
        &DeregisterService { id: id.clone() },
    )?;
    Ok(output.line(&format!("Deregistered service '{id}'."))?)
}

pub fn maint_flags() -> FlagSet {
    with_connection(FlagSet::new(
        "services maint [flags] [ID]",
        "Put a service or a whole node into maintenance mode",
        "Puts a service into maintenance mode, which excludes it from queries for healthy \
         instances. Without an ID, this\n\
         applies to all of the agent's services. Use -disable to end maintenance.",
    ))
    .mixed()
    .flag(DISABLE, "Disable maintenance mode.")
    .flag(REASON, "Reason for the maintenance, shown to operators.")
    .example("thane services maint -reason='new disk' web-1")
}

pub fn maint(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let id = match parsed.args() {
        [] => "",
        [id] => id,
        _ => return Err(Failure::Usage("Specify at most one service ID.")),
    };
    let begins = !parsed[DISABLE];
    let request = MaintainService {
        id: id.to_owned(),
        begins,
        reason: parsed[REASON].to_owned(),
    };
    call(parsed, "setting maintenance mode", &request)?;
    let what = if id.is_empty() {
        "This node".to_owned()
    } else {
        format!("Service '{id}'")
    };
    Ok(output.line(&format!(
        "{what} is {}.",
        if begins { "in maintenance" } else { "back" }
    ))?)
}
