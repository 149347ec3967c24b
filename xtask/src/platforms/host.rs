//! The addresses and files of one agent on loopback.

use crate::process::Killed;
use anyhow::{Context as _, Result};
use std::{
    fs::File,
    net::TcpListener,
    path::{Path, PathBuf},
    process::Command,
};

pub(super) struct Host {
    pub(super) name: &'static str,
    pub(super) gossip: String,
    pub(super) rpc: String,
    pub(super) data: PathBuf,
}

impl Host {
    pub(super) fn new(name: &'static str, directory: &Path) -> Result<Self> {
        let free_address =
            || anyhow::Ok(TcpListener::bind("127.0.0.1:0")?.local_addr()?.to_string());
        Ok(Self {
            name,
            gossip: free_address()?,
            rpc: free_address()?,
            data: directory.join(name),
        })
    }

    pub(super) fn start(&self, mut command: Command, flags: &[String]) -> Result<Killed> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.data.with_extension("log"))?;
        command
            .args([
                "agent",
                "-node",
                self.name,
                "-bind",
                &self.gossip,
                "-rpc-addr",
                &self.rpc,
            ])
            .args(flags);
        Ok(Killed(
            command
                .stdout(log.try_clone()?)
                .stderr(log)
                .spawn()
                .context("cannot start an agent")?,
        ))
    }
}
