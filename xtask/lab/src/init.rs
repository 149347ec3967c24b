//! Clusters from `thane init`: three voters, identities, ACLs and data directories.

use crate::{
    herd::{Extra, Herd, Place, name},
    order::{Folders, http},
    process::output_of,
};
use anyhow::{Context as _, Result};
use std::{fs, path::Path, process::Command, sync::Arc};
use xtask_workload::voters::VOTERS;

/// Runs `thane init` with the first agents of a place as voters and seeds. Returns the
/// administrator's token.
pub(crate) fn write_files(program: &Path, place: Place, files: &Path) -> Result<String> {
    let voters: Vec<_> = (0..VOTERS).map(name).collect();
    let seeds: Vec<_> = (0..VOTERS).map(|it| place.ip(it).to_string()).collect();
    let mut init = Command::new(program);
    init.arg("init")
        .arg(format!("-voters={}", voters.join(",")))
        .arg(format!("-seeds={}", seeds.join(",")))
        .arg(files);
    output_of(&mut init)?;

    let environment = fs::read_to_string(files.join("env"))?;
    let token = environment.split("THANE_TOKEN=").nth(1);
    let token = token.and_then(|rest| rest.lines().next());
    let token = token.context("`thane init` wrote no token")?;
    Ok(token.trim_matches(['"', '\'']).to_owned())
}

/// Starts a herd with new files from `thane init`, which are removed with it.
pub(crate) fn start_herd(programs: &[&Path], place: Place, extra: Option<Extra>) -> Result<Herd> {
    let folders = Folders::make(&format!("init-{}", place.ip(0)))?;
    let files = folders.path().join("init");
    let token = write_files(programs[0], place, &files)?;

    let flags: Extra = Arc::new(move |agent| {
        let role = if agent < VOTERS {
            name(agent)
        } else {
            "member".to_owned()
        };
        let mut flags = vec![
            format!("-config-file={}/{role}.toml", files.display()),
            format!("-data-dir={}", folders.of(agent).display()),
            // The files name the same loopback address for every agent.
            format!("-http-addr={}:{}", place.rpc(agent), http::PORT),
            format!("-dns-addr={}:8600", place.rpc(agent)),
        ];
        flags.extend(extra.iter().flat_map(|extra| extra(agent)));
        flags
    });
    Ok(Herd::start_with(programs, place, None, Some(flags))?.with_token(token))
}
