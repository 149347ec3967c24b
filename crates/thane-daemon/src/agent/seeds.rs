//! The addresses in `-join` and `-retry-join`, and the commands that print more of them.

use std::future::ready;
use std::net::Ipv6Addr;
use std::pin::pin;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;
use std::{io, iter};

use anyhow::{anyhow, bail};
use futures_util::FutureExt as _;
use futures_util::future::{join_all, try_join};
use thane_api::cloud_join::{self, Equivalent};
use thane_services::children;
use thane_term::format::one_line;
use thane_wire::text;
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::process::Command;
use tokio::time::timeout;
use tracing::warn;

use crate::handlers::Group;

/// The prefix of a seed that is a command.
pub const EXEC: &str = "exec=";

/// Maximum run time of a command.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time to wait for more output after a command has exited. A process that it left behind
/// may keep the pipes open.
const LINGER_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size of a command's standard output.
const OUTPUT_BYTES_MAX: u64 = 1 << 20;
/// Maximum number of bytes of a command's standard error to log.
const ERROR_BYTES_MAX: u64 = 1024;
/// Maximum number of addresses to use from one command. A join contacts all of them, although one
/// is enough.
const ADDRESSES_MAX: usize = 64;

/// The entries of `start_join` or `retry_join`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Seeds {
    /// Addresses and host names.
    pub(super) fixed: Vec<String>,
    commands: Vec<String>,
}

/// Why a command produced no addresses. Each message is printed after the name of the command.
#[derive(Debug, thiserror::Error)]
enum CommandError {
    #[error("could not be run: {0}")]
    Io(#[from] io::Error),
    #[error("failed with {status}{}{stderr}", if stderr.is_empty() { "" } else { ": " })]
    Failed { status: ExitStatus, stderr: String },
    #[error("was killed after {0:?}")]
    TimedOut(Duration),
    #[error("printed more than {OUTPUT_BYTES_MAX} bytes")]
    TooLong,
    #[error("printed something other than text")]
    NotText(#[from] text::TextError),
    #[error("printed no addresses")]
    Empty,
}

impl Seeds {
    /// Separates the commands from the addresses. `flag` names the setting in messages.
    ///
    /// # Errors
    /// If a command is empty, or an entry uses Consul's cloud auto-join.
    pub(super) fn parse(flag: &str, entries: &[String]) -> anyhow::Result<Self> {
        let mut seeds = Self::default();
        for entry in entries {
            match entry.trim_start().strip_prefix(EXEC).map(str::trim) {
                Some("") => {
                    bail!("Error: -{flag}={EXEC} has no command; write -{flag}='{EXEC}COMMAND'");
                }
                Some(command) => seeds.commands.push(command.to_owned()),
                None if cloud_join::is_provider(entry) => return Err(provider_error(flag, entry)),
                None => seeds.fixed.push(entry.clone()),
            }
        }
        Ok(seeds)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.fixed.is_empty() && self.commands.is_empty()
    }

    pub(super) fn has_commands(&self) -> bool {
        !self.commands.is_empty()
    }

    /// Returns one future for the fixed addresses, and one for each command. A command that fails
    /// is logged, and yields nothing.
    pub(super) fn sources(&self) -> impl Iterator<Item = impl Future<Output = Vec<String>>> {
        let commands = self
            .commands
            .iter()
            .map(|command| printed_by(command).right_future());
        iter::once(ready(self.fixed.clone()).left_future()).chain(commands)
    }

    /// Runs the commands, and returns the addresses that they print.
    pub(super) async fn printed(self) -> Vec<String> {
        join_all(self.commands.iter().map(|command| printed_by(command)))
            .await
            .concat()
    }
}

async fn printed_by(command: &str) -> Vec<String> {
    run(command, COMMAND_TIMEOUT)
        .await
        .unwrap_or_else(|reason| {
            // Log only the program's name, because the arguments may contain credentials.
            let program = command.split_whitespace().find(|word| !word.contains('='));
            warn!(target: "agent", "the join command '{}' {reason}", program.unwrap_or_default());
            Vec::new()
        })
}

fn provider_error(flag: &str, entry: &str) -> anyhow::Error {
    let problem = format!("Error: -{flag} does not support cloud auto-join (provider=...)");
    match cloud_join::equivalent(entry) {
        Ok(Equivalent { command, omitted }) => {
            let credentials = match &omitted[..] {
                [] => String::new(),
                names => format!(
                    "\nThe command needs its own credentials in place of {}.",
                    names.join(", ")
                ),
            };
            let command = command.replace('\'', r"'\''");
            anyhow!(
                "{problem}; use a command that prints the addresses:\n  \
                 -{flag}='{EXEC}{command}'{credentials}"
            )
        }
        Err(reason) => {
            anyhow!(
                "{problem}, and {reason}; write -{flag}='{EXEC}COMMAND' with a command that prints \
                 the addresses"
            )
        }
    }
}

/// Runs a command in a shell, and returns the addresses that it prints.
async fn run(script: &str, limit: Duration) -> Result<Vec<String>, CommandError> {
    let mut command = Command::new("/bin/sh");
    command.args(["-c", script]).process_group(0);
    command
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    let (mut child, _listed) = children::spawn(&mut command)?;
    let mut group = Group::new(child.id());
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let mut output = Vec::new();
    let mut errors = Vec::new();
    let finish = async {
        let mut reading = pin!(try_join(
            read_output(stdout, &mut output),
            read_errors(stderr, &mut errors)
        ));
        let read = tokio::select! {
            read = &mut reading => Ok(read),
            _ = child.wait() => timeout(LINGER_TIMEOUT, reading).await,
        };
        if read.ok().transpose()?.is_none() {
            group.kill().await;
        }
        Ok(child.wait().await?)
    };
    let finished = timeout(limit, finish)
        .await
        .unwrap_or(Err(CommandError::TimedOut(limit)));
    if matches!(
        finished,
        Err(CommandError::TimedOut(_) | CommandError::TooLong)
    ) {
        group.kill().await;
    }
    group.is_over();
    let status = finished?;
    if !status.success() {
        let stderr = one_line(String::from_utf8_lossy(&errors).trim()).into_owned();
        return Err(CommandError::Failed { status, stderr });
    }
    let addresses = addresses_in(&text::decode(&output)?);
    if addresses.is_empty() {
        Err(CommandError::Empty)
    } else {
        Ok(addresses)
    }
}

async fn read_output(
    pipe: Option<impl AsyncRead + Unpin>,
    output: &mut Vec<u8>,
) -> Result<(), CommandError> {
    if let Some(pipe) = pipe {
        pipe.take(OUTPUT_BYTES_MAX + 1).read_to_end(output).await?;
    }
    if output.len() as u64 > OUTPUT_BYTES_MAX {
        Err(CommandError::TooLong)
    } else {
        Ok(())
    }
}

/// Keeps the beginning of standard error, and discards the rest so that the command does not block.
async fn read_errors(
    pipe: Option<impl AsyncRead + Unpin>,
    collected: &mut Vec<u8>,
) -> Result<(), CommandError> {
    if let Some(mut pipe) = pipe {
        (&mut pipe)
            .take(ERROR_BYTES_MAX)
            .read_to_end(collected)
            .await?;
        tokio::io::copy(&mut pipe, &mut tokio::io::sink()).await?;
    }
    Ok(())
}

/// Splits a command's output at whitespace and commas.
fn addresses_in(output: &str) -> Vec<String> {
    let words = output
        .split(|c: char| c.is_whitespace() || c == ',')
        .filter(|word| !word.is_empty());
    words.take(ADDRESSES_MAX).map(bracketed).collect()
}

/// Puts a bare IPv6 address in brackets, and returns any other address unchanged.
pub fn bracketed(address: &str) -> String {
    if address.parse::<Ipv6Addr>().is_ok() {
        format!("[{address}]")
    } else {
        address.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(entry: &str) -> anyhow::Result<Seeds> {
        Seeds::parse("retry-join", &[entry.to_owned()])
    }

    #[tokio::test]
    async fn the_addresses_of_the_commands_that_succeed_are_used() {
        let entries = [
            r"exec=printf '10.0.0.1\t10.0.0.2:8301\r\nfd00::1, b\n'",
            "a",
            "exec=echo c; exit 1",
        ];
        let seeds = Seeds::parse("join", &entries.map(String::from)).unwrap();
        assert_eq!(
            seeds.printed().await,
            ["10.0.0.1", "10.0.0.2:8301", "[fd00::1]", "b"]
        );
        assert_eq!(
            run("seq 1000", COMMAND_TIMEOUT).await.unwrap().len(),
            ADDRESSES_MAX
        );
    }

    #[tokio::test]
    async fn a_process_that_is_left_behind_does_not_hold_back_the_addresses() {
        assert_eq!(
            run("echo a; sleep 600 &", COMMAND_TIMEOUT).await.unwrap(),
            ["a"]
        );
    }

    #[tokio::test]
    async fn a_command_that_misbehaves_is_stopped_and_explained() {
        for (script, limit, expected) in [
            (
                "echo a; echo denied >&2; exit 3",
                COMMAND_TIMEOUT,
                "failed with exit status: 3: denied",
            ),
            ("true", COMMAND_TIMEOUT, "printed no addresses"),
            (
                "echo denied >&2; sleep 600 & exit 3",
                COMMAND_TIMEOUT,
                "failed with exit status: 3: denied",
            ),
            (
                r"printf 'a\377'",
                COMMAND_TIMEOUT,
                "printed something other than text",
            ),
            ("yes", COMMAND_TIMEOUT, "printed more than 1048576 bytes"),
            (
                "echo a; sleep 600",
                Duration::from_millis(50),
                "was killed after 50ms",
            ),
        ] {
            assert_eq!(
                run(script, limit).await.unwrap_err().to_string(),
                expected,
                "{script}"
            );
        }
    }

    #[test]
    fn cloud_auto_join_is_refused_with_its_equivalent() {
        let refused = parse("provider=aws tag_key=a tag_value=b secret_access_key=hidden")
            .unwrap_err()
            .to_string();
        assert!(
            refused.contains("\n  -retry-join='exec=aws ec2 describe-instances "),
            "{refused}"
        );
        assert!(
            refused.contains("secret_access_key") && !refused.contains("hidden"),
            "{refused}"
        );
        assert!(
            parse("provider=mdns")
                .unwrap_err()
                .to_string()
                .contains("-retry-join='exec=COMMAND'")
        );
        assert!(
            parse("exec= ")
                .unwrap_err()
                .to_string()
                .contains("has no command")
        );
        assert!(
            parse("exec=discover addrs provider=mdns")
                .unwrap()
                .has_commands()
        );
    }
}
