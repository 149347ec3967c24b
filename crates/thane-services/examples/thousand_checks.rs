//! Measures the cost of a thousand HTTP checks in one agent: `cargo run --release -p thane-services
//! --example thousand_checks`.
//!
//! The servers run in a separate process, so that only the checks are measured.

use std::io::{BufRead as _, Read as _};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};
use thane::services::{Health, Service};
use thane_services::definition::{CheckDefinition, Probe, ServiceDefinition};
use thane_services::{ExistingChecks, Registry, Source};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;

const CHECKS: usize = 1000;
const INTERVAL: Duration = Duration::from_secs(10);
const MEASURED: Duration = Duration::from_secs(30);

type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    if std::env::args().nth(1).as_deref() == Some("serve") {
        return serve().await;
    }
    let mut server = Command::new(std::env::current_exe()?);
    let mut server = server
        .arg("serve")
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut address = String::new();
    std::io::BufReader::new(server.stdout.take().ok_or("no output")?).read_line(&mut address)?;

    let node = thane::Node::builder()
        .name("a")
        .bind("127.0.0.1:0")
        .services(true)
        .start()
        .await?;
    let registry = Registry::start(&node).await?;
    let began = Instant::now();
    let used = processor_time();
    for id in 0..CHECKS {
        let definition = definition(id, address.trim());
        registry
            .register_service(definition, ExistingChecks::Keep, Source::Program)
            .await?;
    }
    report("to register them", began, used);
    let began = Instant::now();
    let used = processor_time();
    for id in 0..CHECKS {
        let definition = definition(id, address.trim());
        registry
            .register_service(definition, ExistingChecks::Keep, Source::Program)
            .await?;
    }
    report("to register them again", began, used);
    tokio::time::sleep(INTERVAL + Duration::from_secs(1)).await;
    let passing = registry
        .checks()
        .iter()
        .filter(|own| own.check.health == Health::Passing)
        .count();
    let began = Instant::now();
    let used = processor_time();
    tokio::time::sleep(MEASURED).await;
    report(
        &format!("to check {CHECKS} services every {INTERVAL:?}; {passing} pass"),
        began,
        used,
    );
    // The server exits when its input is closed.
    drop(server.stdin.take());
    server.wait()?;
    Ok(())
}

fn definition(id: usize, address: &str) -> ServiceDefinition {
    let service = Service {
        id: format!("web-{id}"),
        name: format!("web-{}", id % 50),
        ..Service::default()
    };
    let check = CheckDefinition {
        id: None,
        name: String::new(),
        notes: String::new(),
        service_id: None,
        initial: Health::Critical,
        probe: Probe::Http {
            url: format!("http://{address}/health"),
            method: String::new(),
            header: [].into(),
            body: String::new(),
            tls_skip_verify: false,
        },
        interval: INTERVAL,
        timeout: INTERVAL,
        success_before_passing: 1,
        failures_before_critical: 1,
        deregister_after: None,
        options: thane_services::definition::CheckOptions::default(),
    };
    ServiceDefinition {
        service,
        checks: vec![check],
    }
}

fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(
        time.tv_sec.unsigned_abs(),
        u32::try_from(time.tv_nsec).unwrap_or_default(),
    )
}

#[expect(clippy::print_stdout, reason = "the example prints its results")]
fn report(what: &str, began: Instant, used: Duration) {
    let took = began.elapsed();
    let used = processor_time().saturating_sub(used);
    println!(
        "{:5.1} % of a core, {used:.1?} in {took:.1?}, {what}",
        100.0 * used.div_duration_f64(took)
    );
}

#[expect(
    clippy::print_stdout,
    reason = "the parent process reads the address from standard output"
)]
async fn serve() -> Result<()> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    println!("{}", listener.local_addr()?);
    std::thread::spawn(|| {
        _ = std::io::stdin().read_to_end(&mut Vec::new());
        std::process::exit(0);
    });
    loop {
        let (mut stream, _) = listener.accept().await?;
        tokio::spawn(async move {
            let mut request = [0; 1024];
            if stream
                .read(&mut request)
                .await
                .is_ok_and(|length| length > 0)
            {
                _ = stream
                    .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nup")
                    .await;
            }
        });
    }
}
