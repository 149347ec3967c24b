//! `cargo xtask systemd`: the Debian package and the manual's units, under real systemd.

mod host;

use self::host::{Host, Network};
use crate::{
    Outcome,
    admin::Admin,
    arguments::Arguments,
    debian, image, last_release, packages,
    process::output_of,
    steps::{self, Step, eventually},
    toolchain::Architecture,
};
use anyhow::{Context as _, Result, ensure};
use std::{
    env, fs,
    path::{self, Path, PathBuf},
    process::Command,
    thread,
    time::Duration,
};

const MANUAL: &str = "docs/how-to/systemd.md";
const VOTERS: [&str; 3] = ["a", "b", "c"];
/// Longer than the unit's `RestartSec`, so that a restart that must not happen has had its chance.
const RESTART_TIME: Duration = Duration::from_secs(2);

/// Stands in for the manual's application. It reports to systemd only if the unit expects that.
const SERVER: &str = r#"#!/bin/sh
[ -z "$NOTIFY_SOCKET" ] || systemd-notify --ready
exec systemd-socket-activate --listen=8080 --accept true
"#;
const REPORT: &str = "#!/bin/sh\necho The report has run.\n";

/// Like many servers, it exits with 0 on SIGTERM.
const SCHEDULER: &str =
    "#!/bin/sh\ntrap 'exit 0' TERM\necho Started.\nwhile sleep 0.1 & wait; do :; done\n";

/// Each step continues with the hosts as the previous one has left them.
const STEPS: [Step<Site>; 10] = [
    ("install", install),
    ("readme", readme),
    ("application", application),
    ("timer", timer),
    ("singleton", singleton),
    ("crash", crash),
    ("reload", reload),
    ("reboot", reboot),
    ("upgrade", upgrade),
    ("purge", purge),
];

struct Site {
    voters: Vec<Host>,
    /// The host that has the last release's package.
    old: Host,
    package: PathBuf,
    old_package: PathBuf,
    admin: Admin,
    _network: Network,
}

pub(crate) fn run(mut arguments: Arguments) -> Result<Outcome> {
    let program = arguments.value("--program", String::new())?;
    let from = arguments.value("--from", String::new())?;
    let is_kept = arguments.flag("--keep");
    arguments.finish()?;
    if let Err(missing) = image::engine() {
        println!("NOT RUN: {missing}");
        return Ok(Outcome::Unavailable);
    }
    let image = image::find_or_make("thane-systemd", host::PACKAGES)?;
    let program = path::absolute(if program.is_empty() {
        packages::build_agent()?
    } else {
        program.into()
    })?;
    let old_program = if from.is_empty() {
        program.clone()
    } else {
        from.into()
    };

    println!("==> building the packages");
    let directory = steps::empty_directory("systemd")?;
    let architecture =
        Architecture::named(env::consts::ARCH).or_else(|_| Architecture::named("arm64"))?;
    let package = directory.join("new.deb");
    let old_package = directory.join("old.deb");
    debian::build(&crate::root(), architecture, &program, &package)?;
    debian::build(
        &released_source()?,
        architecture,
        &old_program,
        &old_package,
    )?;

    println!("==> booting the hosts");
    let network = Network::create(image, is_kept)?;
    let site = Site {
        voters: VOTERS
            .iter()
            .map(|name| network.boot(name))
            .collect::<Result<_>>()?,
        old: network.boot("d")?,
        package,
        old_package,
        admin: Admin::init(&program, "-voters=a,b,c", &directory.join("prod"))?,
        _network: network,
    };
    Ok(steps::run(&STEPS, &site))
}

/// Unpacks the source of the last release.
fn released_source() -> Result<PathBuf> {
    let directory = steps::empty_directory("staging/released")?;
    let commit = last_release::COMMIT;
    let unpack = format!(r#"git archive {commit} | tar --extract --directory "$0""#);
    output_of(Command::new("sh").args(["-ec", &unpack]).arg(&directory))?;
    Ok(directory)
}

fn install(site: &Site) -> Result<()> {
    for host in &site.voters {
        let output = host.install(&site.package)?;
        ensure!(
            output.contains("Thane stays stopped"),
            "the package gave no hint:\n{output}"
        );
    }
    let a = &site.voters[0];
    a.run("systemctl restart thane")?;
    ensure_stopped(a)?;
    a.reboot()?;
    a.expect(
        "journalctl --unit=thane --boot",
        "Thane is not configured yet",
    )?;
    ensure_stopped(a)
}

fn ensure_stopped(host: &Host) -> Result<()> {
    thread::sleep(RESTART_TIME);
    let state = host.show("thane", "ActiveState")?;
    ensure!(state == "inactive", "the service is {state}");
    let sockets = host.run("ss --listening --tcp --udp --numeric")?;
    ensure!(!sockets.contains(":7946"), "the agent listens:\n{sockets}");
    Ok(())
}

fn readme(site: &Site) -> Result<()> {
    for (name, host) in VOTERS.iter().zip(&site.voters) {
        host.copy(
            &site.admin.files.join(format!("{name}.toml")),
            "/etc/thane.d/",
        )?;
        host.run("systemctl restart thane")?;
    }
    site.wait_until_whole()?;
    for line in [
        "doctor",
        "voters status",
        "services",
        "checks",
        "history",
        "reachability",
    ] {
        eventually(|| site.voters[1].run(&format!("thane {line}")))?;
    }
    Ok(())
}

impl Site {
    fn wait_until_whole(&self) -> Result<()> {
        let mut hosts = self.voters.iter();
        hosts.try_for_each(|host| host.await_output("thane voters status", "can tolerate one more"))
    }

    /// Creates a token with these rules, as the administrator would through a tunnel.
    fn token(&self, name: &str, rules: &str) -> Result<String> {
        let a = &self.voters[0];
        a.copy(&self.admin.files, "/srv/")?;
        a.write("/srv/rules.hcl", rules)?;
        a.run(&format!(
            ". /srv/prod/env; thane acl policy set {name} /srv/rules.hcl >&2; \
             thane acl token create -policy={name} {name}; rm -r /srv/prod"
        ))
    }
}

/// Writes a file of the manual to a host. Its code block starts with a comment that has its path.
fn write_from_manual(host: &Host, path: &str) -> Result<()> {
    let manual = fs::read_to_string(MANUAL)?;
    let mut blocks = manual
        .split("```")
        .filter_map(|block| block.strip_prefix("ini\n"));
    let block = blocks.find(|block| block.starts_with(&format!("# {path}\n")));
    host.write(
        path,
        block.with_context(|| format!("{MANUAL} does not show {path}"))?,
    )?;
    host.run("systemctl daemon-reload").map(drop)
}

fn write_program(host: &Host, path: &Path, script: &str, token: &str) -> Result<()> {
    let application = path
        .iter()
        .nth(2)
        .context("a program is in /opt/NAME")?
        .display();
    host.write(&path.display().to_string(), script)?;
    host.write(
        &format!("/etc/{application}/thane.env"),
        &format!("THANE_TOKEN={token}\n"),
    )?;
    host.run(&format!("chmod +x {}", path.display())).map(drop)
}

fn application(site: &Site) -> Result<()> {
    let [a, b, _] = &site.voters[..] else {
        unreachable!("there are three voters")
    };
    let token = site.token("web", r#"service "web" { policy = "write" }"#)?;
    write_program(b, Path::new("/opt/web/server"), SERVER, &token)?;
    write_from_manual(b, "/etc/systemd/system/web.service")?;

    // The application must not depend on its agent.
    b.run("systemctl stop thane; systemctl enable --now web")?;
    b.await_output("ss --listening --tcp --numeric", ":8080")?;
    b.run("systemctl start thane")?;
    stops_cleanly(a, b)?;

    // With systemd's default, every process gets the signal.
    b.write(
        "/etc/systemd/system/web.service.d/all.conf",
        "[Service]\nKillMode=control-group\n",
    )?;
    b.run("systemctl daemon-reload; systemctl start web")?;
    stops_cleanly(a, b)?;

    b.run("rm /etc/systemd/system/web.service.d/all.conf")?;
    write_from_manual(b, "/etc/systemd/system/web.service.d/notify.conf")?;
    b.run("systemctl start web")?;
    stops_cleanly(a, b)?;
    b.run("systemctl start web").map(drop)
}

fn stops_cleanly(observer: &Host, host: &Host) -> Result<()> {
    observer.await_output("thane services show web", "passing")?;
    host.run("systemctl stop web")?;
    let result = host.show("web", "Result")?;
    ensure!(result == "success", "the stop's result is {result}");
    observer.await_output("thane services show web", "There is no service")
}

fn lock_policy() -> Result<String> {
    let manual = fs::read_to_string(MANUAL)?;
    let rules = manual
        .split("```")
        .find_map(|block| block.strip_prefix("hcl\n"));
    Ok(rules.context("the manual shows no policy")?.to_owned())
}

fn timer(site: &Site) -> Result<()> {
    let token = site.token("report", &lock_policy()?)?;
    let mut runs = 0;
    for host in &site.voters {
        write_program(host, Path::new("/opt/report/run"), REPORT, &token)?;
        write_from_manual(host, "/etc/systemd/system/report.service")?;
        write_from_manual(host, "/etc/systemd/system/report.timer")?;
        host.run("systemctl enable --now report.timer")?;
        host.expect("systemctl list-timers report.timer", "03:00:00")?;
        // A new token takes a moment to reach the host.
        eventually(|| host.run("systemctl start report.service"))?;
        runs += host
            .run("journalctl --sync; journalctl --unit=report")?
            .matches("has run")
            .count();
    }
    ensure!(runs == 1, "the job ran {runs} times");
    Ok(())
}

/// The unit outlasts an absent agent, and waits for the lock again after losing it.
fn singleton(site: &Site) -> Result<()> {
    let host = &site.voters[2];
    let token = site.token("scheduler", &lock_policy()?.replace("report", "scheduler"))?;
    write_program(host, Path::new("/opt/scheduler/run"), SCHEDULER, &token)?;
    write_from_manual(host, "/etc/systemd/system/scheduler.service")?;
    let starts =
        "journalctl --sync; echo runs: $(journalctl --unit=scheduler | grep -c 'Started\\.$')";

    host.run("systemctl stop thane; systemctl start scheduler; sleep 3; systemctl start thane")?;
    host.await_output(starts, "runs: 1")?;
    host.run("set -a; . /etc/scheduler/thane.env; thane kv delete locks/scheduler")?;
    host.await_output(starts, "runs: 2")?;
    host.run("systemctl stop scheduler")?;
    let result = host.show("scheduler", "Result")?;
    ensure!(result == "success", "the stop's result is {result}");
    site.wait_until_whole()
}

fn crash(site: &Site) -> Result<()> {
    let [a, b, _] = &site.voters[..] else {
        unreachable!("there are three voters")
    };
    for signal in ["KILL", "TERM"] {
        let before = b.show("thane", "MainPID")?;
        b.run(&format!("kill -{signal} {before}"))?;
        eventually(|| {
            let after = b.show("thane", "MainPID")?;
            ensure!(
                after != before && after != "0",
                "the agent has not returned after SIG{signal}"
            );
            Ok(())
        })?;
        site.wait_until_whole()?;
    }

    a.await_output("thane services show web", "passing")?;
    b.run("pkill -KILL --full '^systemd-socket-activate'")?;
    a.await_output("thane history web", "without deregistering")?;
    a.await_output("thane services show web", "passing")?;

    b.run("systemctl restart thane")?;
    b.run(&format!("THANE_TOKEN={} thane leave", site.admin.token))?;
    eventually(|| ensure_stopped(b))?;
    b.run("systemctl start thane")?;
    site.wait_until_whole()
}

fn reload(site: &Site) -> Result<()> {
    const FILE: &str = "/etc/thane.d/zz-local.toml";
    let c = &site.voters[2];
    for setting in [
        r#"audit_log = "/var/log/thane-audit.log""#,
        r#"metrics_addr = "192.0.2.1:9373""#,
    ] {
        c.write(FILE, setting)?;
        ensure!(
            c.run("systemctl reload thane").is_err(),
            "a reload accepted {setting}"
        );
    }
    c.expect(
        "journalctl --sync; journalctl --unit=thane",
        "ReadWritePaths=/var/log",
    )?;

    c.write(
        FILE,
        "audit_log = \"/var/lib/thane/audit.log\"\n[tags]\nrack = \"7\"\n",
    )?;
    c.run("systemctl reload thane")?;
    site.voters[0].await_output("thane members", "rack=7")?;

    c.write(FILE, r#"log_level = "loud""#)?;
    c.run("systemctl kill --signal=HUP --kill-whom=main thane")?;
    c.await_output(
        "journalctl --unit=thane --priority=err",
        "Invalid log level",
    )?;
    c.run(&format!("rm {FILE}; systemctl restart thane"))?;
    site.wait_until_whole()
}

fn reboot(site: &Site) -> Result<()> {
    site.voters[1].reboot()?;
    site.wait_until_whole()?;
    site.voters[0].await_output("thane services show web", "passing")
}

/// An installation whose files were never changed must keep starting.
fn upgrade(site: &Site) -> Result<()> {
    let d = &site.old;
    d.install(&site.old_package)?;
    d.await_output("thane ready", "is ready")?;
    d.run("thane kv put color blue")?;
    d.install(&site.package)?;
    d.expect("systemctl cat thane", "ExecCondition")?;
    d.await_output("thane kv get color", "blue")?;
    d.reboot()?;
    d.await_output("thane kv get color", "blue")?;

    site.voters[2].install(&site.package)?;
    site.wait_until_whole()
}

fn purge(site: &Site) -> Result<()> {
    let d = &site.old;
    d.run("mountpoint /var/lib/thane; dpkg --purge thane")?;
    let left = d.run("ls -A /var/lib/thane")?;
    ensure!(left.is_empty(), "the purge has left {left}");
    d.install(&site.package)?;
    ensure_stopped(d)
}
