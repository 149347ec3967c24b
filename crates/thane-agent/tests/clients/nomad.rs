//! Nomad registers the services of its jobs and renders their templates, configured as
//! `docs/how-to/nomad.md` describes.

use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use crate::acl::Enforcing;
use crate::fixtures::{Folder, block, get};
use crate::installed;
use crate::support::manual::own_host;
use crate::support::{thane, wait_for};

const PAGE: &str = include_str!("../../../../docs/how-to/nomad.md");

/// A web server for each job, on a port that Nomad chooses.
const JOB: &str = r#"
job "web" {
  update { min_healthy_time = "1s" }
  group "g" {
    network {
      port "http" {}
    }
    service {
      name = "web"
      port = "http"
      tags = ["v1"]
      check {
        type     = "http"
        path     = "/"
        interval = "1s"
        timeout  = "1s"
      }
    }
    task "t" {
      driver = "raw_exec"
      TEMPLATE
      template {
        destination = "local/color"
        data        = "{{ key \"config/color\" }}"
      }
      config {
        command = "python3"
        args    = ["-m", "http.server", "--directory", "${NOMAD_TASK_DIR}", "--bind", "127.0.0.1", "${NOMAD_PORT_http}"]
      }
      resources {
        cpu    = 20
        memory = 32
      }
    }
  }
}
"#;

/// A Nomad process. It is stopped with an interrupt, so that it stops its jobs too.
struct Nomad {
    program: PathBuf,
    address: String,
    process: Child,
}

impl Nomad {
    fn run(&self, arguments: &[&str]) -> Result<String, String> {
        let mut command = Command::new(&self.program);
        let output = command
            .args(arguments)
            .env("NOMAD_ADDR", format!("http://{}", self.address))
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        if output.status.success() {
            Ok(text)
        } else {
            Err(format!("{output:?}"))
        }
    }
}

impl Drop for Nomad {
    fn drop(&mut self) {
        _ = Command::new("kill")
            .args(["-INT", &self.process.id().to_string()])
            .status();
        _ = self.process.wait();
    }
}

#[test]
fn nomad_registers_the_services_of_its_jobs() {
    let Some(programs) = installed("nomad") else {
        return;
    };
    let files = Folder::new("nomad-cluster");
    let acl = Enforcing::from_init(51, &files);
    let agent = &acl.agent;
    let written = thane(&["kv", "put", "config/color", "blue"], &agent.env());
    assert_eq!(written.exit_code, Some(0), "{written:?}");
    let folder = Folder::new("nomad");
    let host = own_host(52);
    let addresses = format!("{{ http = \"{host}\" rpc = \"{host}\" serf = \"{host}\" }}")
        .replace("\" ", "\"\n");
    let settings = format!(
        "disable_update_check = true\n\
         data_dir = \"{}\"\n\
         addresses {addresses}\n\
         advertise {addresses}\n\
         client {{\n  network_interface = \"lo\"\n  options = {{\n    \"fingerprint.denylist\" = \
         \"env_aws,env_gce,env_azure,env_digitalocean\"\n    \"driver.allowlist\" = \
         \"raw_exec\"\n  }}\n\
         }}\n\
         {}",
        folder.path().join("data").display(),
        block(PAGE, "hcl", "consul {").replace("127.0.0.1", &agent.host)
    );
    let settings = folder.write("nomad.hcl", &settings);
    let job = JOB.replace("TEMPLATE", &block(PAGE, "hcl", "template {"));
    let job = folder.write("job.hcl", &job);
    let line = block(PAGE, "sh", "nomad agent");
    let (variable, _) = line.split_once("=TOKEN ").unwrap();
    let program = programs.join("bin/nomad");
    let mut command = Command::new(&program);
    command
        .args([
            "agent",
            "-dev",
            "-log-level=ERROR",
            &format!("-config={settings}"),
        ])
        .env(variable, acl.token_as_printed(PAGE))
        .stdout(Stdio::null());
    let nomad = Nomad {
        program,
        address: format!("{host}:4646"),
        process: command.spawn().unwrap(),
    };
    wait_for("a Nomad client", || {
        let nodes = nomad.run(&["node", "status"])?;
        if nodes.contains("ready") {
            Ok(())
        } else {
            Err(nodes)
        }
    });
    nomad.run(&["job", "run", "-detach", &job]).unwrap();
    let health = |query: &str| {
        let path = format!("/v1/health/service/web?token={}{query}", agent.token);
        get(&agent.http(), "", &path).unwrap_or_default().1
    };
    wait_for("its service", || {
        let answer = health("&passing&tag=v1");
        if answer.contains("_nomad-task-") {
            Ok(())
        } else {
            Err(answer)
        }
    });
    for (file, wanted) in [("backends", "127.0.0.1:"), ("color", "blue")] {
        wait_for("a rendered template", || {
            let text = nomad.run(&["alloc", "fs", "-job", "web", &format!("t/local/{file}")])?;
            if text.starts_with(wanted) {
                Ok(())
            } else {
                Err(text)
            }
        });
    }
    nomad.run(&["job", "stop", "-detach", "web"]).unwrap();
    wait_for("the job's service to be removed", || {
        let answer = health("");
        if answer == "[]" { Ok(()) } else { Err(answer) }
    });
    assert_eq!(acl.refusals(), [""; 0]);
}
