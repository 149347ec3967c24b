//! `cargo xtask packages`: lints the Python and Go clients, and tests them against real agents.

use crate::{
    Outcome,
    arguments::Arguments,
    clients::{Source, tool},
    process::{self, cargo, line_of, output_of, target_folder},
};
use anyhow::{Context as _, Result, ensure};
use std::{
    env, fs, iter,
    path::{self, Path, PathBuf},
    process::Command,
    thread,
    time::Instant,
};

/// The linters and the build backend, with all their dependencies.
pub const PYTHON_TOOLS: &[&str] = &[
    "ruff==0.17.8",
    "mypy==2.5.0",
    "ast-serialize==0.13.1",
    "librt==0.17.0",
    "mypy-extensions==1.2.0",
    "pathspec==1.1.1",
    "tomli==2.5.0",
    "typing-extensions==4.16.0",
    "flit-core==4.2.0",
];

/// The oldest supported Go. It is also the last that ships a compiled standard library, which saves
/// 30 s of CPU time.
const GO: &str = "go-nocgo=1.19.9";

/// Why the Go client is not tested if [`find_go`] returns `None`.
pub const GO_IS_MISSING: &str =
    "the Go client needs `go` 1.19 or later on the PATH, or `micromamba` to install it";

/// The directory of the lock holders with which `cargo xtask chaos order` uses the clients.
pub const HOLDERS: &str = "xtask/lab/holders";

/// The environment variable that gives the tests their agent binary.
const PROGRAM: &str = "THANE_PROGRAM";

/// Runs `cargo xtask packages`.
pub fn run(mut arguments: Arguments) -> Result<Outcome> {
    let program = arguments.value("--program", String::new())?;
    arguments.finish()?;
    let program = path::absolute(if program.is_empty() {
        build_agent()?
    } else {
        program.into()
    })?;
    ensure!(
        program.is_file(),
        "there is no agent binary at {}",
        program.display()
    );

    let scratch = Scratch::create()?;
    let mut suites = Vec::new();
    let mut missing = Vec::new();
    match tool("python-tools", Source::Python(PYTHON_TOOLS))? {
        Some(tools) => suites.push(python_steps(&tools, &scratch.0, &program)),
        None => missing
            .push("the Python client needs `python3` 3.10 or later, `pip` and access to PyPI"),
    }
    match find_go()? {
        Some(root) => suites.push(go_steps(&root, &program)?),
        None => missing.push(GO_IS_MISSING),
    }

    // The tests mostly wait for leases and elections, so the suites run concurrently.
    let passed = thread::scope(|scope| {
        let threads: Vec<_> = suites
            .into_iter()
            .map(|steps| scope.spawn(|| run_steps(steps)))
            .collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("a suite does not panic"))
            .collect::<Result<Vec<_>>>()
    })?;
    if !missing.is_empty() {
        println!("NOT RUN: {}", missing.join("; "));
    }
    Ok(if passed.contains(&false) {
        Outcome::Failed
    } else if missing.is_empty() {
        Outcome::Held
    } else {
        Outcome::Unavailable
    })
}

/// Builds the debug agent as `cargo run` does, and returns the path of the binary.
pub fn build_agent() -> Result<PathBuf> {
    ensure!(
        process::succeeds(cargo().arg("build"))?,
        "the agent does not compile"
    );
    Ok(target_folder().join("debug/thane"))
}

/// Returns the root directory of a Go toolchain, which is installed if necessary.
pub fn find_go() -> Result<Option<PathBuf>> {
    let installed = match tool("go", Source::Conda(GO))? {
        Some(folder) => Some(folder),
        None => tool("go", Source::InDebian("golang-go"))?,
    };
    let Some(folder) = installed else {
        return Ok(None);
    };
    let root = output_of(
        Command::new(folder.join("bin/go"))
            .args(["env", "GOROOT"])
            .env_remove("GOROOT"),
    )?;
    Ok(Some(root.trim().into()))
}

/// The tests import the installed package: its source is under `src`, which is not on Python's
/// path.
fn python_steps(tools: &Path, scratch: &Path, program: &Path) -> Vec<Command> {
    let step = |executable: &Path, arguments: &str, imports: &Path| {
        let mut command = Command::new(executable);
        command
            .args(arguments.split(' '))
            .current_dir("clients/python");
        command
            .env("PYTHONPATH", imports)
            .env("PYTHONDONTWRITEBYTECODE", "1")
            .env(PROGRAM, program);
        command
            .env("MYPY_CACHE_DIR", tools.join("cache"))
            .env("PIP_DISABLE_PIP_VERSION_CHECK", "1");
        command
    };
    let python = Path::new("python3");
    let ruff = tools.join("bin/ruff");
    let mut install = step(
        python,
        "-m pip install --quiet --no-index --no-build-isolation . --target",
        tools,
    );
    install.arg(scratch);
    let holder = format!("../../{HOLDERS}/holder.py");
    let ruff_arguments = format!("--no-cache --config pyproject.toml . {holder}");
    vec![
        step(&ruff, &format!("format --diff {ruff_arguments}"), tools),
        step(&ruff, &format!("check {ruff_arguments}"), tools),
        step(
            python,
            &format!("-m mypy --strict src tests examples {holder}"),
            tools,
        ),
        install,
        step(
            python,
            "-m unittest discover --start-directory tests",
            scratch,
        ),
    ]
}

fn go_steps(root: &Path, program: &Path) -> Result<Vec<Command>> {
    let cache = path::absolute(target_folder().join("clients/go-cache"))?;
    let inherited = env::var_os("PATH").unwrap_or_default();
    let search = env::join_paths(iter::once(root.join("bin")).chain(env::split_paths(&inherited)))?;
    let step = |executable: &str, arguments: &[&str]| {
        let mut command = Command::new(executable);
        command
            .args(arguments)
            .current_dir("clients/go")
            .env("PATH", &search)
            .env(PROGRAM, program);
        command
            .env("GOROOT", root)
            .env("GOCACHE", &cache)
            .env("CGO_ENABLED", "0")
            .env("GOFLAGS", "-ldflags=-w");
        command
    };
    // gofmt exits with status 0 even if it lists files.
    let format = format!(r#"files=$(gofmt -l . ../../{HOLDERS}); echo "$files"; test -z "$files""#);
    let mut vet_holder = step("go", &["vet", "."]);
    vet_holder.current_dir(HOLDERS);
    Ok(vec![
        step("sh", &["-ec", &format]),
        step("go", &["vet", "./..."]),
        vet_holder,
        step("go", &["test", "-vet=off", "-count=1"]),
    ])
}

/// Runs every command, prints the output of those that fail, and returns whether all succeeded.
fn run_steps(steps: Vec<Command>) -> Result<bool> {
    let mut passed = true;
    for mut step in steps {
        let line = line_of(&step);
        let started = Instant::now();
        let output = step
            .output()
            .with_context(|| format!("cannot start `{line}`"))?;
        if output.status.success() {
            println!("    passed in {:.1?}: {line}", started.elapsed());
        } else {
            let text = [output.stdout, output.stderr].concat();
            println!("    FAILED: {line}\n{}", String::from_utf8_lossy(&text));
            passed = false;
        }
    }
    Ok(passed)
}

/// A temporary directory outside the repository, which is removed on drop.
struct Scratch(PathBuf);

impl Scratch {
    fn create() -> Result<Self> {
        let folder = env::temp_dir().join(format!("thane-packages-{}", std::process::id()));
        fs::create_dir(&folder).with_context(|| format!("cannot create {}", folder.display()))?;
        Ok(Self(folder))
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        _ = fs::remove_dir_all(&self.0);
    }
}
