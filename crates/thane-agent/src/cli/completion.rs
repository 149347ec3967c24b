//! `thane completion`: shell completion scripts, generated from the same definitions as the help.

use thane_cli::Command;
use thane_term::goflags::{FlagSet, Parsed};
use thane_term::output::{CommandResult, Failure, Output};

use super::COMMANDS;
use super::man::push;

// The fixed parts of the scripts. `COMMANDS` and `SUBCOMMANDS` are placeholders.

const BASH_START: &str = r"_thane() {
    local i words subcommand= current=${COMP_WORDS[COMP_CWORD]}
    for ((i = 2; i < COMP_CWORD; i++)); do
        case ${COMP_WORDS[1]}:${COMP_WORDS[i]} in
        SUBCOMMANDS) subcommand=${COMP_WORDS[i]}; break ;;
        esac
    done
    case $COMP_CWORD:${COMP_WORDS[1]}:$subcommand in
    1:* | 2:help:*) words='COMMANDS' ;;
";

const BASH_END: &str = r#"    esac
    COMPREPLY=($(compgen -W "$words" -- "$current"))
}
complete -o default -F _thane thane
"#;

const ZSH_START: &str = r"#compdef thane
_thane() {
    local -a words_here
    local i subcommand=
    for ((i = 3; i < CURRENT; i++)); do
        case $words[2]:$words[i] in
        SUBCOMMANDS) subcommand=$words[i]; break ;;
        esac
    done
    case $CURRENT:$words[2]:$subcommand in
";

const ZSH_END: &str = r#"    esac
    _files
}
if [[ $funcstack[1] == _thane ]]; then _thane "$@"; else compdef _thane thane; fi
"#;

pub(super) fn flags() -> FlagSet {
    FlagSet::new(
        "completion bash|zsh|fish",
        "Print a shell completion script",
        "Prints a shell script that completes thane's commands and flags.",
    )
    .example("source <(thane completion bash)")
    .example("thane completion zsh > \"${fpath[1]}/_thane\"")
    .example("thane completion fish > ~/.config/fish/completions/thane.fish")
}

pub(super) fn run(parsed: &Parsed, output: &mut Output) -> CommandResult {
    let [shell] = parsed.args() else {
        return Err(Failure::Usage("Expected the name of a shell."));
    };
    let script = match shell.as_str() {
        "bash" => bash(),
        "zsh" => zsh(),
        "fish" => fish(),
        other => {
            return Err(Failure::with_hint(
                format!("Unsupported shell '{other}'"),
                "The supported shells are bash, zsh and fish.",
            ));
        }
    };
    output.line(script.trim_end())?;
    Ok(())
}

/// Wraps text in single quotes for a shell.
fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', r"'\''"))
}

/// Returns a shell pattern that matches every `GROUP:COMMAND`.
fn subcommand_pattern() -> String {
    COMMANDS
        .iter()
        .flat_map(|group| {
            group
                .subcommands()
                .iter()
                .map(move |sub| format!("{}:{}", group.name(), sub.name()))
        })
        .collect::<Vec<_>>()
        .join("|")
}

fn bash() -> String {
    let commands: Vec<_> = COMMANDS.iter().map(Command::name).collect();
    let mut script = BASH_START
        .replace("SUBCOMMANDS", &subcommand_pattern())
        .replace("COMMANDS", &commands.join(" "));
    let mut arm = |pattern: &str, mut words: Vec<String>, flags: &FlagSet| {
        words.extend(flags.infos().map(|flag| format!("-{}", flag.name)));
        push(
            &mut script,
            &format!("    {pattern}) words='{}' ;;", words.join(" ")),
        );
    };
    for command in COMMANDS {
        for sub in command.subcommands() {
            arm(
                &format!("*:{}:{}", command.name(), sub.name()),
                Vec::new(),
                &(sub.flags)(),
            );
        }
        let names = command
            .subcommands()
            .iter()
            .map(|sub| sub.name().to_owned())
            .collect();
        arm(
            &format!("*:{}:*", command.name()),
            names,
            &(command.flags)(),
        );
    }
    script + BASH_END
}

fn zsh() -> String {
    // A colon separates the word from its description.
    let described =
        |word: &str, help: &str| quoted(&format!("{word}:{}", help.replace(':', r"\:")));
    let mut script = ZSH_START.replace("SUBCOMMANDS", &subcommand_pattern());
    let mut arm = |pattern: &str, what: &str, words: Vec<String>| {
        push(&mut script, &format!("    {pattern}) words_here=("));
        for word in words {
            push(&mut script, &format!("        {word}"));
        }
        push(
            &mut script,
            &format!("        ); _describe {what} words_here ;;"),
        );
    };
    let named = |commands: &[Command]| -> Vec<String> {
        commands
            .iter()
            .map(|command| described(command.name(), command.synopsis()))
            .collect()
    };
    let flagged = |command: &Command| -> Vec<String> {
        (command.flags)()
            .infos()
            .map(|flag| described(&format!("-{}", flag.name), flag.help))
            .collect()
    };
    arm("2:* | 3:help:*", "command", named(COMMANDS));
    for command in COMMANDS {
        let name = command.name();
        for sub in command.subcommands() {
            arm(&format!("*:{name}:{}", sub.name()), "-o flag", flagged(sub));
        }
        match command.subcommands() {
            [] => arm(&format!("*:{name}:*"), "-o flag", flagged(command)),
            subcommands => {
                let words = [named(subcommands), flagged(command)].concat();
                arm(&format!("*:{name}:*"), "-o command", words);
            }
        }
    }
    script + ZSH_END
}

fn fish() -> String {
    let mut script = String::new();
    for command in COMMANDS {
        let name = command.name();
        let synopsis = quoted(command.synopsis());
        push(
            &mut script,
            &format!("complete -c thane -f -n __fish_use_subcommand -a {name} -d {synopsis}"),
        );
        push(
            &mut script,
            &format!(
                "complete -c thane -f -n '__fish_seen_subcommand_from help' -a {name} -d {synopsis}"
            ),
        );
        let seen = format!("__fish_seen_subcommand_from {name}");
        let subcommands = command.subcommands();
        let names: Vec<_> = subcommands.iter().map(Command::name).collect();
        let alone = match names[..] {
            [] => seen.clone(),
            _ => format!(
                "{seen}; and not __fish_seen_subcommand_from {}",
                names.join(" ")
            ),
        };
        fish_flags(&mut script, &alone, command);
        for sub in subcommands {
            let name = sub.name();
            let synopsis = quoted(sub.synopsis());
            push(
                &mut script,
                &format!("complete -c thane -n '{alone}' -a {name} -d {synopsis}"),
            );
            fish_flags(
                &mut script,
                &format!("{seen}; and __fish_seen_subcommand_from {name}"),
                sub,
            );
        }
    }
    script
}

fn fish_flags(script: &mut String, condition: &str, command: &Command) {
    for flag in (command.flags)().infos() {
        // -r: the flag requires a value, after either a space or `=`.
        let value = if flag.is_switch { "" } else { " -r" };
        let name = flag.name;
        let help = quoted(flag.help);
        push(
            script,
            &format!("complete -c thane -n '{condition}' -o {name}{value} -d {help}"),
        );
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, process};

    use tempfile::tempdir;

    use super::*;

    #[test]
    fn every_command_and_flag_is_in_every_script() {
        for script in [bash(), zsh(), fish()] {
            for command in COMMANDS
                .iter()
                .chain(COMMANDS.iter().flat_map(Command::subcommands))
            {
                assert!(script.contains(command.name()), "{}", command.name());
                for flag in (command.flags)().infos() {
                    assert!(
                        script.contains(flag.name),
                        "-{} of {}",
                        flag.name,
                        command.name()
                    );
                }
            }
        }
    }

    #[test]
    fn bash_completes_commands_and_their_flags() {
        let complete = |words: &str, at: usize| {
            let script = format!(
                "{}\nCOMP_WORDS=({words}); COMP_CWORD={at}; _thane; echo \"${{COMPREPLY[*]}}\"",
                bash()
            );
            // Skip the check if bash is not installed.
            let output = process::Command::new("bash")
                .args(["--norc", "-c", &script])
                .output()
                .ok()?;
            Some(String::from_utf8(output.stdout).unwrap().trim().to_owned())
        };
        for (words, at, expected) in [
            ("thane que", 1, "query"),
            ("thane hel", 1, "help"),
            ("thane help que", 2, "query"),
            ("thane query -qu", 2, "-quorum"),
            ("thane query x -qu", 3, "-quorum"),
            ("thane bogus -x", 2, ""),
            ("thane sim swe", 2, "sweep"),
            ("thane sim sweep -bas", 3, "-base"),
            ("thane kv -rpc-addr = x pu", 5, "put"),
            ("thane kv -rpc-addr x put -tt", 5, "-ttl"),
        ] {
            if let Some(found) = complete(words, at) {
                assert_eq!(found, expected, "{words}");
            }
        }
    }

    #[test]
    fn zsh_completes_at_the_first_time_of_asking() {
        let folder = tempdir().unwrap();
        fs::write(folder.path().join("_thane"), zsh()).unwrap();
        let script =
            "compdef() { print too late }; _describe() { print -l $words_here }; _files() { }
                      fpath=($1); autoload -Uz _thane; words=(thane que); CURRENT=2; _thane";
        let output = process::Command::new("zsh")
            .args(["-f", "-c", script, "zsh"])
            .arg(folder.path())
            .output();
        let Ok(output) = output else {
            return thane_test_support::skip("`zsh` is not installed");
        };
        let words = String::from_utf8(output.stdout).unwrap();
        assert!(
            words.lines().any(|line| line.starts_with("query:")),
            "{words}"
        );
    }

    #[test]
    fn quotes_in_a_help_end_nothing() {
        assert_eq!(quoted("an agent's log"), r"'an agent'\''s log'");
    }
}
