//! Expansion of a leading `~`, which the shell does not expand after `-flag=` or in configuration
//! files.

use std::path::{Path, PathBuf};

use anyhow::anyhow;

/// Expands a leading `~` to the home directory, unless the working directory has an entry with that
/// name.
///
/// # Errors
/// If the home directory is unknown, or the path refers to another user's home directory.
pub fn expand(path: &str) -> anyhow::Result<PathBuf> {
    expand_with(path, std::env::home_dir())
}

fn expand_with(path: &str, home: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    let (first, rest) = path.split_once('/').unwrap_or((path, ""));
    // Only a leading `~` counts, since some editors append one to the names of backup files.
    if !first.starts_with('~') || Path::new(first).exists() {
        return Ok(PathBuf::from(path));
    }
    match home {
        Some(home) if first == "~" && !home.as_os_str().is_empty() => Ok(home.join(rest)),
        _ => Err(anyhow!(
            "cannot determine the home directory in '{path}'; use an absolute path"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leading_tilde_is_the_home_directory() {
        let home = || Some(PathBuf::from("/srv/web"));
        for (path, expected) in [
            ("~/tags.json", "/srv/web/tags.json"),
            ("~", "/srv/web/"),
            ("tags.json~", "tags.json~"),
            ("./~/tags.json", "./~/tags.json"),
            ("/var/~x", "/var/~x"),
            ("", ""),
        ] {
            assert_eq!(
                expand_with(path, home()).unwrap(),
                PathBuf::from(expected),
                "{path}"
            );
        }
        for (path, home) in [("~bob/tags.json", home()), ("~/tags.json", None)] {
            let refused = expand_with(path, home).unwrap_err().to_string();
            assert!(
                refused.contains(path) && refused.contains("an absolute path"),
                "{refused}"
            );
        }
    }
}
