//! nginx tracks a service through `thane template`, and members through a handler, as shown in
//! `docs/how-to/load-balancers.md`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::acl::Enforcing;
use crate::fixtures::{Agent, Folder, PAGE, Site, block, wait_for_answers};
use crate::installed;
use crate::support::manual::own_host;
use crate::support::{Reaped, program, thane, wait_for};

/// Stops the workers too, which would outlive a master that is killed.
struct Nginx(Reaped);

impl Drop for Nginx {
    fn drop(&mut self) {
        let master = &mut self.0.0;
        _ = rustix::process::kill_process(
            rustix::process::Pid::from_child(master),
            rustix::process::Signal::TERM,
        );
        _ = master.wait();
    }
}

fn write_script(folder: &Folder, name: &str, script: &str) -> String {
    let path = folder.write(name, script);
    fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
    path
}

/// Sets up the directory as a substitute for /etc/nginx, and adds `thane` and an `nginx` wrapper
/// that uses it. Returns the wrapper.
fn configure(programs: &Path, folder: &Folder, balancer: &str, upstream: &str) -> String {
    let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
        .map(|kind| format!("{kind}_temp_path tmp;"));
    let server = format!(
        "server {{ listen {balancer}; {} }}",
        block(PAGE, "nginx", "proxy_pass")
    );
    let http = format!(
        "http {{ access_log off; {} {upstream} {server} }}",
        temporary.concat()
    );
    folder.write(
        "nginx.conf",
        &format!("daemon off; pid nginx.pid; events {{}} {http}"),
    );
    symlink(program().get_program(), folder.path().join("thane")).unwrap();
    let real = programs.join("bin/nginx");
    let root = folder.path().display();
    write_script(
        folder,
        "nginx",
        &format!(
            "#!/bin/sh\nexec {} -e stderr -p {root} -c nginx.conf \"$@\"\n",
            real.display()
        ),
    )
}

#[test]
fn nginx_follows_a_service() {
    let Some(programs) = installed("nginx") else {
        return;
    };
    let files = Folder::new("nginx-cluster");
    let acl = Enforcing::from_init(31, &files);
    let agent = &acl.agent;
    let one = Site::start(32, "one");
    let two = Site::start(33, "two");
    agent.register_web("web-1", &one);
    let run = |args: &[&str]| assert_eq!(thane(args, &agent.env()).exit_code, Some(0), "{args:?}");
    run(&["services", "register", "-name=web", "-id=without-port"]);

    let folder = Folder::new("nginx");
    let root = folder.path().display();
    let balancer = format!("{}:8000", own_host(34));
    fs::create_dir(folder.path().join("conf.d")).unwrap();
    folder.write("web.j2", &block(PAGE, "jinja", "upstream web"));
    let nginx = configure(&programs, &folder, &balancer, "include conf.d/*.conf;");

    run(&[
        "template",
        "-once",
        &format!("{root}/web.j2:{root}/conf.d/web.conf"),
    ]);
    let _nginx = Nginx(Reaped(Command::new("/bin/sh").arg(&nginx).spawn().unwrap()));
    wait_for_answers(&balancer, &[(200, "one")]);
    let line = block(PAGE, "sh", "conf.d/web.conf")
        .replace("/etc/nginx", &root.to_string())
        .replace("=TOKEN", &format!("={}", acl.token_as_printed(PAGE)));
    let mut follow = Command::new("/bin/sh");
    follow
        .args(["-c", &format!("exec env {line}")])
        .current_dir(folder.path())
        .envs(agent.env())
        .env_remove("SERF_RPC_AUTH");
    follow.env("PATH", format!("{root}:/usr/bin:/bin"));
    let log = fs::File::create(folder.path().join("log")).unwrap();
    let _follow = Reaped(follow.stdout(log).stderr(Stdio::null()).spawn().unwrap());
    let wait_for_text = |file: &str, wanted: &str| {
        wait_for(file, || {
            let text = fs::read_to_string(folder.path().join(file)).unwrap();
            if text.contains(wanted) {
                Ok(())
            } else {
                Err(text)
            }
        });
    };

    // nginx would reject the whole file because of this name.
    run(&[
        "services",
        "register",
        "-name=web",
        "-id=named",
        "-address=nosuch.invalid",
        "-port=80",
    ]);
    // Nothing listens there, so nginx passes these requests on to the next server.
    run(&[
        "services",
        "register",
        "-name=web",
        "-id=six",
        "-address=::1",
        "-port=1",
    ]);
    agent.register_web("web-2", &two);
    wait_for_answers(&balancer, &[(200, "one"), (200, "two")]);
    wait_for_text("conf.d/web.conf", "server [::1]:1;");
    run(&["services", "deregister", "six"]);
    run(&["services", "deregister", "web-1"]);
    wait_for_answers(&balancer, &[(200, "two")]);

    run(&["services", "deregister", "web-2"]);
    wait_for_text("log", "not replaced");
    assert!(
        Command::new("/bin/sh")
            .args([&nginx, "-t"])
            .status()
            .unwrap()
            .success()
    );
}

#[test]
#[ignore = "`cargo xtask clients --all` runs it"]
fn nginx_follows_the_members_with_a_tag() {
    let Some(programs) = installed("nginx") else {
        return;
    };
    let folder = Folder::new("nginx-members");
    let root = folder.path().display().to_string();
    let balancer = format!("{}:8000", own_host(35));
    let here = |text: &str| {
        text.replace("/etc/nginx/upstreams", &root)
            .replace("/usr/local/bin", &root)
    };
    let upstream = PAGE
        .split('`')
        .find(|code| code.starts_with("upstream web { include"))
        .unwrap();
    let nginx = configure(&programs, &folder, &balancer, &here(upstream));
    folder.write("web.conf", "server 127.0.0.1:1 down;");
    let _nginx = Nginx(Reaped(Command::new("/bin/sh").arg(nginx).spawn().unwrap()));
    wait_for_answers(&balancer, &[(502, "")]);

    let script = here(&block(PAGE, "sh", "web.new"));
    write_script(&folder, "backends", &script);
    let handler = script
        .lines()
        .find_map(|line| line.strip_prefix("# thane agent "))
        .unwrap()
        .replace('\'', "");
    let mut command = program();
    command
        .env("PATH", format!("{root}:/usr/bin:/bin"))
        .env("SERF_RPC_ADDR", format!("{}:7373", own_host(36)));
    let edge = Agent::start_from(command, 36, &["-node=edge", &handler], "");
    let web = |last, name| {
        let site = Site::start_at(last, 8080, name);
        (
            site,
            Agent::start(
                last,
                &[
                    &format!("-node={name}"),
                    "-tag=role=web",
                    &format!("-retry-join={}", edge.host),
                ],
            ),
        )
    };
    let _one = web(37, "one");
    let (_site, two) = web(38, "two");
    wait_for_answers(&balancer, &[(200, "one"), (200, "two")]);
    drop(two);
    wait_for_answers(&balancer, &[(200, "one")]);
}
