//! nginx follows a service through `thane template`, with the template and the command in `docs/how-to/load-balancers.md`.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::{Command, Stdio};

use crate::balancers::block;
use crate::installed;
use crate::served::{Agent, Folder, Site, wait_for_answers};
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

#[test]
fn nginx_follows_a_service() {
    let Some(programs) = installed("nginx") else { return };
    let agent = Agent::start(31, &["-node=a"]);
    let (one, two) = (Site::start(32, "one"), Site::start(33, "two"));
    agent.register_web("web-1", &one);
    let run = |args: &[&str]| assert_eq!(thane(args, &agent.env()).exit_code, Some(0), "{args:?}");
    run(&["services", "register", "-name=web", "-id=without-port"]);

    // The directory takes the place of /etc/nginx, and its `nginx` uses the configuration there.
    let folder = Folder::new("nginx");
    let (root, balancer) = (folder.path().display(), format!("{}:8000", own_host(34)));
    fs::create_dir(folder.path().join("conf.d")).unwrap();
    folder.write("web.j2", &block("jinja", "upstream web"));
    let temporary =
        ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path tmp;"));
    let server = format!("server {{ listen {balancer}; {} }}", block("nginx", "proxy_pass"));
    let http = format!("http {{ access_log off; {} include conf.d/*.conf; {server} }}", temporary.concat());
    folder.write("nginx.conf", &format!("daemon off; pid nginx.pid; events {{}} {http}"));
    let real = programs.join("bin/nginx");
    let script = format!("#!/bin/sh\nexec {} -e stderr -p {root} -c nginx.conf \"$@\"\n", real.display());
    let nginx = folder.write("nginx", &script);
    fs::set_permissions(&nginx, fs::Permissions::from_mode(0o755)).unwrap();
    symlink(program().get_program(), folder.path().join("thane")).unwrap();

    run(&["template", "-once", &format!("{root}/web.j2:{root}/conf.d/web.conf")]);
    let _nginx = Nginx(Reaped(Command::new("/bin/sh").arg(&nginx).spawn().unwrap()));
    wait_for_answers(&balancer, &[(200, "one")]);
    let line = block("sh", "conf.d/web.conf").replace("/etc/nginx", &root.to_string());
    let mut follow = Command::new("/bin/sh");
    follow.args(["-c", &format!("exec {line}")]).current_dir(folder.path()).envs(agent.env());
    follow.env("PATH", format!("{root}:/usr/bin:/bin"));
    let log = fs::File::create(folder.path().join("log")).unwrap();
    let _follow = Reaped(follow.stdout(log).stderr(Stdio::null()).spawn().unwrap());
    let wait_for_text = |file: &str, wanted: &str| {
        wait_for(file, || {
            let text = fs::read_to_string(folder.path().join(file)).unwrap();
            if text.contains(wanted) { Ok(()) } else { Err(text) }
        });
    };

    // Nothing listens there, so nginx passes these requests on to the next server.
    run(&["services", "register", "-name=web", "-id=six", "-address=::1", "-port=1"]);
    agent.register_web("web-2", &two);
    wait_for_answers(&balancer, &[(200, "one"), (200, "two")]);
    wait_for_text("conf.d/web.conf", "server [::1]:1;");
    run(&["services", "deregister", "six"]);
    run(&["services", "deregister", "web-1"]);
    wait_for_answers(&balancer, &[(200, "two")]);

    run(&["services", "deregister", "web-2"]);
    wait_for_text("log", "not replaced");
    assert!(Command::new("/bin/sh").args([&nginx, "-t"]).status().unwrap().success());
}
