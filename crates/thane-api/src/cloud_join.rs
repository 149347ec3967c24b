//! Consul's cloud auto-join (`provider=aws ...`), expressed as a command that prints the same
//! addresses.

use std::collections::BTreeMap;

use serde_json::json;

/// The arguments that hold credentials. A command line is visible to every local user, so they are
/// never copied.
const CREDENTIALS: [&str; 8] = [
    "access_key_id",
    "api_token",
    "client_id",
    "credentials_file",
    "kubeconfig",
    "secret_access_key",
    "session_token",
    "tenant_id",
];

/// A command that replaces a `provider=` seed.
#[derive(Debug, PartialEq, Eq)]
pub struct Equivalent {
    /// The shell command.
    pub command: String,
    /// The names of the credentials that the seed had, and that the command must get in another
    /// way.
    pub omitted: Vec<&'static str>,
}

/// Why a `provider=` seed has no equivalent. The messages never contain credentials.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoEquivalent {
    #[error("its arguments are not of the form KEY=VALUE")]
    Syntax,
    #[error("no equivalent command is known for provider={0}")]
    Provider(String),
    #[error("the argument {0} is missing")]
    Missing(&'static str),
    #[error("the argument {0} cannot be translated")]
    Argument(String),
}

/// Whether a seed uses cloud auto-join. Consul applies the same test.
pub fn is_provider(seed: &str) -> bool {
    seed.contains("provider=")
}

/// Returns the command that finds the same machines with the provider's own command-line tool.
///
/// # Errors
/// If the provider or one of its arguments is unknown, or a required argument is missing.
pub fn equivalent(seed: &str) -> Result<Equivalent, NoEquivalent> {
    let mut arguments = Arguments::parse(seed).ok_or(NoEquivalent::Syntax)?;
    let omitted = CREDENTIALS
        .into_iter()
        .filter(|name| arguments.optional(name).is_some())
        .collect();
    let CommandLine(command) = match &*arguments.required("provider")? {
        "aws" => aws(&mut arguments)?,
        "azure" => azure(&mut arguments)?,
        "digitalocean" => digitalocean(&mut arguments)?,
        "gce" => gce(&mut arguments)?,
        "k8s" => kubernetes(&mut arguments)?,
        other => return Err(NoEquivalent::Provider(other.to_owned())),
    };
    // Reject unknown arguments. If one were ignored, the command could select the machines of
    // another cluster.
    if let Some((name, _value)) = arguments.0.pop_first() {
        return Err(NoEquivalent::Argument(name));
    }
    Ok(Equivalent { command, omitted })
}

fn aws(arguments: &mut Arguments) -> Result<CommandLine, NoEquivalent> {
    if arguments
        .optional("service")
        .is_some_and(|service| service != "ec2")
    {
        return Err(NoEquivalent::Argument("service".to_owned()));
    }
    let field = match arguments.optional("addr_type").as_deref() {
        None | Some("private_v4") => "PrivateIpAddress",
        Some("public_v4") => "PublicIpAddress",
        Some("public_v6") => "NetworkInterfaces[].Ipv6Addresses[].Ipv6Address",
        Some(_) => return Err(NoEquivalent::Argument("addr_type".to_owned())),
    };
    let key = arguments.required("tag_key")?;
    let value = arguments.required("tag_value")?;
    let command = CommandLine::new("aws ec2 describe-instances")
        .optional("--region", arguments.optional("region"))
        .optional("--endpoint-url", arguments.optional("endpoint"));
    // The shorthand syntax is easier to read, but it gives meaning to most punctuation.
    let command = if [&key, &value]
        .iter()
        .all(|text| is_plain(text) && !text.contains([',', '=']))
    {
        command
            .option("--filters", &format!("Name=tag:{key},Values={value}"))
            .word("Name=instance-state-name,Values=running")
    } else {
        let filters = json!([
            {"Name": format!("tag:{key}"), "Values": [value]},
            {"Name": "instance-state-name", "Values": ["running"]},
        ]);
        command.option("--filters", &filters.to_string())
    };
    Ok(command
        .option("--query", &format!("Reservations[].Instances[].{field}"))
        .option("--output", "text"))
}

fn azure(arguments: &mut Arguments) -> Result<CommandLine, NoEquivalent> {
    const ADDRESSES: &str = "ipConfigurations[].privateIPAddress";
    let command = if let Some(scale_set) = arguments.optional("vm_scale_set") {
        CommandLine::new("az vmss nic list")
            .option("--resource-group", &arguments.required("resource_group")?)
            .option("--vmss-name", &scale_set)
            .option("--query", &format!("[].{ADDRESSES}"))
    } else {
        let name = json!(arguments.required("tag_name")?);
        let value = arguments.required("tag_value")?.replace('\'', r"\'");
        CommandLine::new("az network nic list")
            .option("--query", &format!("[?tags.{name}=='{value}'].{ADDRESSES}"))
    };
    Ok(command
        .optional("--subscription", arguments.optional("subscription_id"))
        .option("--output", "tsv"))
}

fn digitalocean(arguments: &mut Arguments) -> Result<CommandLine, NoEquivalent> {
    Ok(CommandLine::new("doctl compute droplet list")
        .option("--tag-name", &arguments.required("tag_name")?)
        .optional("--region", arguments.optional("region"))
        .option("--format", "PrivateIPv4")
        .word("--no-header"))
}

fn gce(arguments: &mut Arguments) -> Result<CommandLine, NoEquivalent> {
    let mut filters = Vec::from_iter(
        arguments
            .optional("tag_value")
            .map(|tag| format!("tags.items={tag}")),
    );
    if let Some(key) = arguments.optional("label_key") {
        filters.push(format!(
            "labels.{key}={}",
            arguments.required("label_value")?
        ));
    }
    if filters.is_empty() {
        return Err(NoEquivalent::Missing("tag_value"));
    }
    // The field holds the zone's URL, so the pattern is anchored only at its end.
    filters.extend(
        arguments
            .optional("zone_pattern")
            .map(|pattern| format!("zone~'({pattern})$'")),
    );
    filters.push("status=RUNNING".to_owned());
    Ok(CommandLine::new("gcloud compute instances list")
        .optional("--project", arguments.optional("project_name"))
        .option("--filter", &filters.join(" AND "))
        .option("--format", "value(networkInterfaces[0].networkIP)"))
}

#[allow(
    clippy::unnecessary_wraps,
    reason = "all providers have the same signature"
)]
fn kubernetes(arguments: &mut Arguments) -> Result<CommandLine, NoEquivalent> {
    let is_on_host = arguments
        .optional("host_network")
        .is_some_and(|value| value == "true");
    let field = if is_on_host { "hostIP" } else { "podIP" };
    let fields = arguments
        .optional("field_selector")
        .map_or_default(|fields| format!(",{fields}"));
    Ok(CommandLine::new("kubectl get pods")
        .option(
            "--namespace",
            arguments
                .optional("namespace")
                .as_deref()
                .unwrap_or("default"),
        )
        .optional("--selector", arguments.optional("label_selector"))
        .option("--field-selector", &format!("status.phase=Running{fields}"))
        .option(
            "--output",
            &format!("jsonpath={{.items[*].status.{field}}}"),
        ))
}

/// The arguments of a seed that have not been used yet.
struct Arguments(BTreeMap<String, String>);

impl Arguments {
    /// Parses `KEY=VALUE` pairs that are separated by spaces. A value may be in double quotes.
    fn parse(seed: &str) -> Option<Self> {
        let mut pairs = BTreeMap::new();
        let mut rest = seed.trim();
        while !rest.is_empty() {
            let (key, after) = rest.split_once('=')?;
            let key = key.trim_end();
            let after = after.trim_start();
            // Anything else may be part of a credential, and must not appear in a message.
            if !key
                .chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_')
            {
                return None;
            }
            let (value, after) = if after.starts_with('"') {
                let mut strings = serde_json::Deserializer::from_str(after).into_iter::<String>();
                (strings.next()?.ok()?, after.get(strings.byte_offset()..)?)
            } else {
                let (value, after) = after.split_once(char::is_whitespace).unwrap_or((after, ""));
                (value.to_owned(), after)
            };
            pairs.insert(key.to_owned(), value);
            rest = after.trim_start();
        }
        Some(Self(pairs))
    }

    fn optional(&mut self, name: &str) -> Option<String> {
        self.0.remove(name).filter(|value| !value.is_empty())
    }

    fn required(&mut self, name: &'static str) -> Result<String, NoEquivalent> {
        self.optional(name).ok_or(NoEquivalent::Missing(name))
    }
}

/// A shell command whose arguments are quoted as they are added.
struct CommandLine(String);

impl CommandLine {
    fn new(program: &str) -> Self {
        Self(program.to_owned())
    }

    /// Uses double quotes, so that the whole command usually fits between single quotes.
    fn word(mut self, word: &str) -> Self {
        self.0.push(' ');
        if is_plain(word) {
            self.0.push_str(word);
            return self;
        }
        self.0.push('"');
        for character in word.chars() {
            self.0
                .extend(matches!(character, '"' | '$' | '`' | '\\').then_some('\\'));
            self.0.push(character);
        }
        self.0.push('"');
        self
    }

    fn option(self, name: &str, value: &str) -> Self {
        self.word(name).word(value)
    }

    fn optional(self, name: &str, value: Option<String>) -> Self {
        value
            .into_iter()
            .fold(self, |command, value| command.option(name, &value))
    }
}

/// Whether a shell passes this word on unchanged.
fn is_plain(word: &str) -> bool {
    word.chars()
        .all(|c| c.is_ascii_alphanumeric() || "-_.,:=/@".contains(c))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_provider_has_a_command() {
        for (seed, command) in [
            (
                "provider=aws region=eu-west-1 tag_key=role tag_value=consul",
                "aws ec2 describe-instances --region eu-west-1 --filters \
                 Name=tag:role,Values=consul Name=instance-state-name,Values=running --query \
                 \"Reservations[].Instances[].PrivateIpAddress\" --output text",
            ),
            (
                "provider=gce project_name=shop zone_pattern=us-west1-.* tag_value=consul",
                "gcloud compute instances list --project shop --filter \"tags.items=consul AND \
                 zone~'(us-west1-.*)\\$' AND status=RUNNING\" --format \
                 \"value(networkInterfaces[0].networkIP)\"",
            ),
            (
                "provider=azure tag_name=role tag_value=consul subscription_id=s-1",
                "az network nic list --query \
                 \"[?tags.\\\"role\\\"=='consul'].ipConfigurations[].privateIPAddress\" \
                 --subscription s-1 --output tsv",
            ),
            (
                "provider=azure resource_group=g vm_scale_set=servers",
                "az vmss nic list --resource-group g --vmss-name servers --query \
                 \"[].ipConfigurations[].privateIPAddress\" --output tsv",
            ),
            (
                "provider=k8s label_selector=\"app=consul,component=server\"",
                "kubectl get pods --namespace default --selector app=consul,component=server \
                 --field-selector status.phase=Running --output \
                 \"jsonpath={.items[*].status.podIP}\"",
            ),
        ] {
            assert_eq!(equivalent(seed).unwrap().command, command, "{seed}");
        }
    }

    #[test]
    fn credentials_are_never_copied() {
        let found =
            equivalent("provider=aws tag_key=a tag_value=b access_key_id=AK secret_access_key=SK=")
                .unwrap();
        assert_eq!(found.omitted, ["access_key_id", "secret_access_key"]);
        assert!(
            !found.command.contains("AK") && !found.command.contains("SK"),
            "{found:?}"
        );
    }

    #[test]
    fn nothing_is_guessed() {
        for (seed, expected) in [
            (
                "provider=vsphere password=x",
                NoEquivalent::Provider("vsphere".to_owned()),
            ),
            ("provider=aws tag_key=a", NoEquivalent::Missing("tag_value")),
            (
                "provider=aws service=ecs tag_key=a tag_value=b",
                NoEquivalent::Argument("service".to_owned()),
            ),
            (
                "provider=gce tag_value=a network=b",
                NoEquivalent::Argument("network".to_owned()),
            ),
            ("provider=aws secret tag_key=a", NoEquivalent::Syntax),
            ("provider=aws tag_key=\"a", NoEquivalent::Syntax),
        ] {
            assert_eq!(equivalent(seed), Err(expected), "{seed}");
        }
    }

    #[cfg(unix)]
    #[test]
    fn the_shell_passes_every_argument_unchanged() {
        let word = "a b $HOME `id` \"c\" 'd' \\ *";
        let command = CommandLine::new("printf %s").word(word).0;
        let printed = std::process::Command::new("/bin/sh")
            .args(["-c", &command])
            .output()
            .unwrap();
        assert_eq!(printed.stdout, word.as_bytes());
    }
}
